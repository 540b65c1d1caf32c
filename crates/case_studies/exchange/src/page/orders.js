// Sends orders, and lists the open ones and the newest others. A request without an answer is sent again after a reconnection: it has the same id, so it
// counts once.
const waiting = new Map(), own = new Map(), FINISHED = 10;
let socket, account, isAsked = false, isLeaving = false;

function address(path) {
  const url = new URL(path, document.baseURI);
  // A service without tokens has traders who just say their names.
  const trader = new URLSearchParams(location.search).get("trader");
  if (trader) url.searchParams.set("trader", trader);
  return url;
}

// Without a connection, the WebSocket asks again.
const load = path => fetch(address(path)).then(answer => answer.ok ? answer.json() : undefined).catch(() => undefined);

async function loadFinished() {
  const { orders = [] } = await load(`orders?status=all&limit=${FINISHED}`) ?? {};
  for (const order of orders) if (!own.has(order.id)) own.set(order.id, order);
  drawOwn();
}

function loadAccount() {
  if (isAsked) return;
  isAsked = true;
  // Many orders may change at once.
  setTimeout(async () => {
    isAsked = false;
    if (isLeaving) return;
    account = await load("account") ?? account;
    drawAccount();
  }, 100);
}

function drawAccount() {
  if (!account) return;
  // The names of the symbols come over another connection.
  if (!chosen) return requestAnimationFrame(drawAccount);
  const { free, held } = account.shares[chosen] ?? { free: 0, held: 0 };
  by("account").textContent = `${account.trader} has ${price(account.cash.free + account.cash.held)} and ${grouped(free + held)} ${chosen}`;
}

function connect() {
  const url = address("ws?symbols=");
  url.protocol = url.protocol.replace("http", "ws");
  socket = new WebSocket(url);
  socket.onopen = () => waiting.forEach(request => socket.send(JSON.stringify(request)));
  socket.onmessage = event => {
    const { open, orders = [], errors = [] } = JSON.parse(event.data);
    if (open) {
      own.clear();
      loadFinished();
    }
    for (const order of open ?? orders) {
      own.set(order.id, order);
      if (waiting.delete(order.id)) {
        report(`${order.side} ${grouped(order.quantity)} ${order.symbol}: ${order.status}, ${grouped(order.filled)} traded`);
      }
    }
    for (const { id, detail } of errors) {
      waiting.delete(id);
      report(detail, "bad");
    }
    drawOwn();
    loadAccount();
  };
  socket.onclose = () => setTimeout(connect, 1000);
}

function request(order) {
  waiting.set(order.id, order);
  if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify(order));
}

function report(text, kind = "") {
  by("sent").textContent = text;
  by("sent").className = kind;
}

function drawOwn() {
  const newest = [...own.values()].sort((one, other) => other.number - one.number);
  newest.filter(order => order.status !== "open").slice(FINISHED).forEach(order => own.delete(order.id));
  by("own").replaceChildren(...newest.filter(order => own.has(order.id)).map(order => {
    const row = element("tr"), last = element("td", undefined, "number"), cancel = element("button", "Cancel", "quiet");
    cancel.type = "button";
    cancel.addEventListener("click", () => request({ action: "cancel", id: order.id }));
    last.append(order.status === "open" ? cancel : order.status);
    row.append(element("td", order.symbol), element("td", order.side, order.side === "buy" ? "good" : "bad"),
      element("td", order.price ? price(order.price) : "any", "number"), element("td", `${grouped(order.filled)} of ${grouped(order.quantity)}`, "number"), last);
    return row;
  }));
}

// After the logout, the service would refuse the request.
addEventListener("beforeunload", () => { isLeaving = true; });
by("symbols").addEventListener("click", drawAccount);
by("order").addEventListener("submit", event => {
  event.preventDefault();
  const limit = by("price").value, id = `${Date.now().toString(36)}-${Math.random().toString(36).slice(2)}`;
  const order = { id, symbol: chosen, side: event.submitter.value, quantity: Number(by("quantity").value) };
  request(limit ? { ...order, price: Math.round(100 * limit) } : { ...order, type: "market" });
});
connect();
