// Keeps a page with the login that it was made for. Paths are relative to the <base> of the page.

const logoutForm = document.querySelector("form[data-login-cookie]");
const loginOfPage = currentLogin();
// While this is true, the page must not react to its ending streams: that would interrupt the way to the login.
let isLoggingOut = false;

// The id of the browser's login, which all its tabs share.
function currentLogin() {
  const prefix = `${logoutForm?.dataset.loginCookie}=`;
  return document.cookie.split("; ").find(cookie => cookie.startsWith(prefix));
}

// Whether the page may still send requests. After another tab has logged out or in, it would act for the wrong
// person, so it is loaded again.
function isLoginCurrent() {
  if (!isLoggingOut && currentLogin() !== loginOfPage) {
    isLoggingOut = true;
    location.reload();
  }
  return !isLoggingOut;
}

// Calls `fetch`. If the login has ended, the page is left, so the promise never resolves.
async function fetchOrLogin(path, options) {
  if (isLoginCurrent()) {
    const response = await fetch(path, options);
    if (response.status !== 401) return response;

    const here = encodeURIComponent(location.pathname + location.search);
    if (!isLoggingOut) location.assign(new URL(`login?next=${here}`, document.baseURI));
  }
  return new Promise(() => {});
}

// A browser does not show why an event stream or a WebSocket has failed. This asks whether the login was the cause.
function checkLogin() {
  return fetchOrLogin("login/check").catch(() => {});
}

if (logoutForm) {
  logoutForm.addEventListener("submit", () => { isLoggingOut = true; });
  // The button Back may restore the page as it was left.
  addEventListener("pageshow", () => { isLoggingOut = false; });
  // A page without a stream does not hear of a logout in another tab.
  setInterval(isLoginCurrent, 1000);
}
