// Follows the event stream of a page: `state` receives the whole state, `change` each change, and `connected` whether the
// connection is up. It reconnects by itself, also after a restart of the server. Returns a function that stops it.
//
// A browser has only six connections to a host, so a hidden tab gives up its stream. It gets the whole state when it is shown.
function follow(path, { state, change = () => {}, connected = showConnection }) {
  const RECONNECT_MS = 1000;
  let source;
  let timer;

  function close() {
    clearTimeout(timer);
    source?.close();
  }

  function open() {
    close();
    if (document.hidden || !isLoginCurrent()) return;

    source = new EventSource(path);
    source.onopen = () => connected(true);
    source.onmessage = event => state(JSON.parse(event.data));
    source.addEventListener("change", event => change(JSON.parse(event.data)));
    source.onerror = () => {
      connected(false);
      if (!isLoginCurrent()) return close();

      // A browser stops reconnecting after a response that is not an event stream, such as an error page of a proxy.
      if (source.readyState === EventSource.CLOSED) {
        checkLogin();
        timer = setTimeout(open, RECONNECT_MS);
      }
    };
  }

  document.addEventListener("visibilitychange", open);
  open();
  return () => {
    document.removeEventListener("visibilitychange", open);
    close();
  };
}

// Shows the state of the connection in the element `#link`, if the page has one.
function showConnection(isConnected) {
  const link = document.getElementById("link");
  if (!link) return;

  link.textContent = isConnected ? "live" : "not connected, trying again";
  link.className = isConnected ? "good" : "bad";
}

let silenceTimer;

// Shows `text` in `#link` unless this is called again within `millis`. The connection to a service that hangs stays open, so
// only the lack of events shows that.
function expectEvent(millis, text) {
  expectNoEvent();
  silenceTimer = setTimeout(() => {
    // A hidden tab has given up its stream.
    if (document.hidden) return;
    Object.assign(document.getElementById("link"), { textContent: text, className: "bad" });
  }, millis);
}

function expectNoEvent() {
  clearTimeout(silenceTimer);
}
