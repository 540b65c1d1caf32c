// Confirms an action in `#notice`, which is fixed in the window, and stays until the viewer clicks or types.

// The key in the storage of this tab.
const NOTICE_KEY = "notice";

function showNotice(text) {
  const notice = document.getElementById("notice") ?? element("p", { id: "notice", role: "status" });
  document.body.append(notice);
  setText(notice, text);
}

function showNoticeOnNextPage(text) {
  // A browser that blocks storage throws. The action has succeeded all the same.
  try {
    sessionStorage.setItem(NOTICE_KEY, JSON.stringify({ text, at: Date.now() }));
  } catch {}
}

try {
  // If the next page had no script, a later one must not show the notice.
  const MAX_AGE_MS = 60_000;
  const notice = JSON.parse(sessionStorage.getItem(NOTICE_KEY));
  sessionStorage.removeItem(NOTICE_KEY);
  if (notice && Date.now() - notice.at < MAX_AGE_MS) showNotice(notice.text);
} catch {}

// The second half of a double click, and a key that is held, may arrive on the next page.
addEventListener("mousedown", event => event.detail > 1 || document.getElementById("notice")?.remove());
addEventListener("keydown", event => event.repeat || document.getElementById("notice")?.remove());
