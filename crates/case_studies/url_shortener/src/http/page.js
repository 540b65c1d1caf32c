// Copies short URLs, and imports files. `fetchOrLogin` comes from the script that is served before this one.

for (const button of document.querySelectorAll("button[data-copy]")) {
  if (!navigator.clipboard) continue;
  button.hidden = false;
  button.addEventListener("click", async () => {
    await navigator.clipboard.writeText(button.dataset.copy);
    button.textContent = "Copied";
  });
}

const importForm = document.querySelector("#import");
if (importForm) {
  importForm.hidden = false;
  importForm.addEventListener("submit", async (event) => {
    event.preventDefault();
    showLines([{ text: "…" }]);
    try {
      await importFile(event.submitter?.value !== "import");
    } catch (error) {
      showLines([{ text: error.message, style: "bad" }]);
    }
  });
}

async function importFile(isDryRun) {
  const { file, dates, columns, skip_invalid } = importForm.elements;
  const query = new URLSearchParams({ dry_run: isDryRun, skip_invalid: skip_invalid.checked });
  if (dates.value) query.set("dates", dates.value);
  if (columns.value) query.set("columns", columns.value);

  const response = await fetchOrLogin(`api/import?${query}`, {
    method: "POST",
    headers: { "content-type": "text/csv" },
    body: file.files[0],
  });
  const report = await response.json();

  // A problem such as a file that is too large has no report.
  showLines(report.errors ? describeReport(report) : [{ text: report.detail, style: "bad" }]);
  if (response.ok && !isDryRun) await reloadList();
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
  const paragraphs = lines.map(({ text, style }) =>
    Object.assign(document.createElement("p"), { textContent: text, className: style ?? "" }),
  );
  document.querySelector("#imported").replaceChildren(...paragraphs);
}

async function reloadList() {
  const response = await fetchOrLogin("./");
  const home = new DOMParser().parseFromString(await response.text(), "text/html");
  document.querySelector("#links").replaceWith(home.querySelector("#links"));
}
