// Copies short URLs, and imports and reassigns links. It is served after the shared script of `service::page`.

// A request for a million links takes minutes, and would stop halfway if the page gave up on it.
const BULK_TIMEOUT_MS = 6 * 3600 * 1000;

for (const button of document.querySelectorAll("button[data-copy]")) {
  if (!navigator.clipboard) continue;
  button.hidden = false;
  button.addEventListener("click", async () => {
    await navigator.clipboard.writeText(button.dataset.copy);
    button.textContent = "Copied";
  });
}

// The button Back may restore the form that changes a link, which then compares its input with outdated values.
addEventListener("pageshow", ({ persisted }) => {
  if (persisted && document.querySelector("#change")) location.reload();
});

const reassignForm = document.querySelector("#reassign form");
if (reassignForm) {
  onSubmit(reassignForm, async () => {
    const { from, to } = reassignForm.elements;
    const json = { from: from.value, to: to.value.trim() };
    const { reassigned } = await requestJson("POST", "api/reassign", { json, timeout: BULK_TIMEOUT_MS });
    showNoticeOnNextPage(`Links given to ${json.to}: ${reassigned.toLocaleString("en")}.`);
    location.assign("./?all=true");
  });
}

const importForm = document.querySelector("#import");
if (importForm) {
  importForm.hidden = false;
  onSubmit(importForm, ({ submitter }) => importFile(submitter?.value !== "import"));
}

async function importFile(isDryRun) {
  const { file, dates, columns, keep_owners, skip_invalid } = importForm.elements;
  const query = new URLSearchParams({ dry_run: isDryRun, skip_invalid: skip_invalid.checked });
  if (keep_owners?.checked) query.set("all", true);
  if (dates.value) query.set("dates", dates.value);
  if (columns.value) query.set("columns", columns.value);

  showLines([{ text: "…" }]);
  const report = await requestJson("POST", `api/import?${query}`, {
    headers: { "content-type": "text/csv" },
    body: file.files[0],
    timeout: BULK_TIMEOUT_MS,
  }).catch((error) => {
    // A file with wrong lines has a report. Other problems, such as a file that is too large, have none.
    if (error.body?.errors) return error.body;
    showLines([]);
    throw error;
  });

  showLines(describeReport(report));
  document.querySelector("#imported p").scrollIntoView({ block: "nearest" });
  if (!report.refused && !isDryRun) await reloadList();
}

function describeReport(report) {
  const lines = [{ text: summarize(report), style: report.refused ? "bad" : "" }];
  const used = report.used_columns.map(({ column, holds }) => `${column} as ${holds}`);

  if (used.length) lines.push({ text: `Columns used: ${used.join(", ")}`, style: "soft" });
  if (report.ignored_columns.length) lines.push({ text: `Columns ignored: ${report.ignored_columns.join(", ")}` });
  if (report.title_lines) lines.push({ text: `Lines skipped above the header: ${report.title_lines}` });
  if (report.new_codes) lines.push({ text: `Links without a name, which get a new code: ${report.new_codes}` });

  return [
    ...lines,
    ...describeMessages(report.errors, report.error_count, "bad"),
    ...describeMessages(report.warnings, report.warning_count, ""),
  ];
}

function summarize(report) {
  if (report.refused) return `Nothing is imported; wrong lines: ${report.error_count}`;

  const skipped = report.error_count ? `; skipped lines: ${report.error_count}` : "";
  if (report.dry_run) return `Checked only: ${report.created} would be new, ${report.existing} exist already${skipped}`;
  return `${report.created} new, ${report.existing} existed already${skipped}`;
}

function describeMessages(messages, count, style) {
  // A message may list values for the field "Columns", one per line.
  const texts = messages.flatMap(({ line, message }) => `Line ${line}: ${message}`.split("\n  columns="));
  const lines = texts.map((text) => ({ text, style }));
  if (count > messages.length) lines.push({ text: `and ${count - messages.length} more`, style });
  return lines;
}

function showLines(lines) {
  const paragraphs = lines.map(({ text, style }) => element("p", { class: style }, text));
  document.querySelector("#imported").replaceChildren(...paragraphs);
}

async function reloadList() {
  const html = await fetchInTime("./", {}).then((response) => response.text()).catch(() => "");
  const list = new DOMParser().parseFromString(html, "text/html").querySelector("#list");
  if (!list) throw new Error("The import is done. Reload the page to see its links.");

  unlessPressed(importForm, () => document.querySelector("#list").replaceWith(list));
}
