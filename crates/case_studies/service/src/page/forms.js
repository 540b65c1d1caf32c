// Makes forms and buttons act once, and shows their errors beside them.
//
// An *action* is an async function. The text that it returns is shown as its result, and the message of what it throws
// as its error. Until it ends, its form or button is *busy*, and ignores the viewer.

// Sends a request, and returns the response. Throws an error for the viewer if there is none in time.
async function fetchInTime(path, { timeout = 30_000, ...options }) {
  try {
    return await fetchOrLogin(path, { ...options, signal: AbortSignal.timeout(timeout) });
  } catch {
    throw new Error("The service does not answer. Try again.");
  }
}

// Sends a request with a body in `json`, and returns the JSON of the response, if it has any. `key` is sent as the
// Idempotency-Key, and other options go to `fetch`. An error has the `status` and the JSON `body` of a refusal.
//
// A DELETE of something that is gone succeeds, since it may repeat one whose response was lost.
async function requestJson(method, path, { json, key, headers, ...options } = {}) {
  headers = { accept: "application/json", ...headers };
  if (key) headers["idempotency-key"] = key;
  if (json !== undefined) {
    headers["content-type"] = "application/json";
    options.body = JSON.stringify(json);
  }

  const response = await fetchInTime(path, { method, headers, ...options });
  // The 404 of a proxy says nothing about the item.
  const isGone = response.status === 404 && response.headers.get("content-type") === "application/problem+json";
  return method === "DELETE" && isGone ? undefined : readJson(response);
}

async function readJson(response) {
  const { ok, status } = response;
  if (ok && (status === 204 || response.headers.get("content-length") === "0")) return undefined;

  const body = await response.json().catch(() => undefined);
  if (ok && body !== undefined) return body;
  throw Object.assign(new Error(body?.detail ?? body?.error ?? describeFailure(response)), { status, body });
}

// For a response that does not say what is wrong, such as the error page of a proxy.
function describeFailure({ ok, status }) {
  return ok ? "The response is incomplete. Try again." : `The request has failed with status ${status}.`;
}

// Shows text in the child of `place` that has the role "status", and adds one if there is none.
function showStatus(place, text, className = "") {
  let status = place.querySelector(":scope > [role=status]");
  if (!status && !text) return;

  status ??= place.appendChild(element("p", { role: "status" }));
  status.className = className;
  setText(status, text);

  // Scrolling to the text would move other buttons under the pointer, so it sticks to the edge of the window.
  status.removeAttribute("data-pinned");
  status.toggleAttribute("data-pinned", text !== "" && status.getBoundingClientRect().bottom > innerHeight);
}

function isBusy(node) {
  return node.hasAttribute("aria-busy");
}

// Runs an action of a form or a button, unless that is busy. Its result is shown in `place`.
async function runAction(owner, buttons, place, action) {
  // A response may be faster than the second half of a double click or tap.
  const MIN_BUSY_MS = 600;
  if (isBusy(owner)) return;

  const focused = document.activeElement;
  const enabled = buttons.filter(button => !button.disabled);
  owner.setAttribute("aria-busy", "true");
  for (const button of enabled) button.disabled = true;
  showStatus(place, "");

  try {
    const minimum = new Promise(resolve => setTimeout(resolve, MIN_BUSY_MS));
    const result = await action();
    if (typeof result === "string") showStatus(place, result);
    await minimum;
  } catch (error) {
    showStatus(place, error.message, "bad");
  }

  owner.removeAttribute("aria-busy");
  for (const button of enabled) button.disabled = false;
  // A button loses the focus while it is disabled.
  if (document.activeElement === document.body) focused.focus({ preventScroll: true });
}

// Runs `action` for a click on a button. Its result is shown at the end of the section around the button.
function onClick(button, action) {
  button.onclick = ({ currentTarget, detail: clicks }) => {
    // After the first half of a double click, the button of the next row may have moved under the pointer.
    if (clicks > 1) return;
    runAction(currentTarget, [currentTarget], currentTarget.closest("section, body"), action);
  };
  return button;
}

// Runs `action({ key, submitter })` when a form is submitted. The form keeps its input.
//
// `key` is the idempotency key. It stays the same until the action succeeds or the input changes, so the service can
// recognize a second attempt if the response to the first was lost.
function onSubmit(form, action) {
  let attempt;

  form.addEventListener("click", event => {
    if (event.detail > 1 && event.target.closest("button")?.type === "submit") event.preventDefault();
  });
  form.addEventListener("keydown", event => {
    if (event.repeat && event.key === "Enter" && event.target.nodeName !== "TEXTAREA") event.preventDefault();
  });

  form.addEventListener("submit", event => {
    event.preventDefault();
    const { submitter } = event;

    runAction(form, [...form.querySelectorAll("button")], form, async () => {
      const input = describeInput(form, submitter);
      if (attempt?.input !== input) attempt = { input, key: randomKey() };

      const result = await action({ key: attempt.key, submitter });
      attempt = undefined;
      return result;
    });
  });
}

// A text that changes with the input of a form.
function describeInput(form, submitter) {
  const fields = [...form.querySelectorAll("input, select, textarea")];
  const values = fields.map(({ value, checked, files }) => [value, checked, files?.[0]?.lastModified]);
  return JSON.stringify([submitter?.value ?? "", values]);
}

// `crypto.randomUUID` exists only on pages with HTTPS.
function randomKey() {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, byte => byte.toString(16).padStart(2, "0")).join("");
}

// The action of a form that works without a script too. It follows the redirect of a success, and stays after an error.
async function postForm(form, { key, submitter }) {
  const body = new URLSearchParams(new FormData(form));
  if (submitter?.name) body.append(submitter.name, submitter.value);
  body.set("idempotency_key", key);

  const path = form.getAttribute("action") ?? location.href;
  const response = await fetchInTime(path, { method: "POST", headers: { accept: "text/html" }, body });
  if (!response.ok && !response.redirected) throw new Error(await readProblem(response));

  const done = submitter?.dataset.done ?? form.dataset.done;
  const needsLogin = new URL(response.url).pathname === new URL("login", document.baseURI).pathname;
  if (done && !needsLogin) showNoticeOnNextPage(done.replace(/\{(\w+)\}/g, (all, name) => body.get(name)?.trim() ?? all));

  if (response.redirected) location.assign(response.url);
  else location.reload();
  // The form stays busy while the next page loads, and until the button Back restores this one.
  await new Promise(resolve => addEventListener("pageshow", resolve, { once: true }));
}

// What an error page or an error in JSON says.
async function readProblem(response) {
  const text = await response.text().catch(() => "");
  try {
    return JSON.parse(text).detail ?? describeFailure(response);
  } catch {
    const page = new DOMParser().parseFromString(text, "text/html");
    return page.getElementById("problem")?.textContent ?? describeFailure(response);
  }
}

for (const { form } of document.querySelectorAll("form input[name=idempotency_key]")) {
  onSubmit(form, submission => postForm(form, submission));
}
