// Follows the event stream of a page: `state` receives the whole state, `change` each change, and `connected` whether the
// connection is up. It reconnects by itself, also after a restart of the server.
function follow(path, { state, change = () => {}, connected = () => {} }) {
  let source;
  const open = () => {
    source = new EventSource(path);
    source.onopen = () => connected(true);
    source.onmessage = event => state(JSON.parse(event.data));
    source.addEventListener("change", event => change(JSON.parse(event.data)));
    source.onerror = () => {
      connected(false);
      // A browser stops reconnecting after a response that is not an event stream, such as an error page of a proxy.
      if (source.readyState === EventSource.CLOSED) {
        checkLogin();
        setTimeout(open, 1000);
      }
    };
  };
  open();
}
