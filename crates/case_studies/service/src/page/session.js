// Sends the viewer to the login when the token in the cookie is no longer valid. The login returns to this page.
// Paths are relative to the <base> of the page.

function goToLogin() {
  const here = location.pathname + location.search;
  location.assign(new URL("login?next=" + encodeURIComponent(here), document.baseURI));
}

// Calls `fetch`. After a 401 the page is left, so the promise never resolves.
async function fetchOrLogin(path, options) {
  const response = await fetch(path, options);
  if (response.status !== 401) return response;
  goToLogin();
  return new Promise(() => {});
}

// A browser does not show why an event stream or a WebSocket has failed. This asks whether the login was the cause.
function checkLogin() {
  return fetchOrLogin("login/check").catch(() => {});
}
