// The order form, and the account and the orders of the trader. Requests go over a WebSocket.
//
// A request is sent at once or never: prices may have moved by the time that a lost connection is back.

// The open orders and the newest finished ones, by id.
const ownOrders = new Map();
// The ids of the orders whose request has no response yet.
const pending = new Set();
const MAX_FINISHED = 10;
const MAX_SHARES = 2 ** 32 - 1;
const RECONNECT_MS = 1000;
let socket;
let account;
let isAccountDue = false;
let isLeaving = false;

// The URL of a route. On a service without tokens, it names the trader of this page.
function address(path) {
  const url = new URL(path, document.baseURI);
  const trader = new URLSearchParams(location.search).get("trader");
  if (trader) url.searchParams.set("trader", trader);
  return url;
}

// The JSON at a route, or undefined. After a failure, the next message of the WebSocket loads it again.
async function load(path) {
  try {
    const response = await fetchOrLogin(address(path));
    return response.ok ? await response.json() : undefined;
  } catch {
    return undefined;
  }
}

// Reads a price as ticks; undefined unless it has exactly one meaning. Both 10.50 and 10,50 are 1050 ticks. Thousands
// may be grouped only before decimals, as in 1,050.00 or 1.050,00, since 1,050 alone could be either.
function parsePrice(text) {
  const match = /^(\d*)(?:[.,](\d{1,2}))?$/.exec(text)
    ?? /^([1-9]\d{0,2}(?:,\d{3})+)\.(\d{1,2})$/.exec(text)
    ?? /^([1-9]\d{0,2}(?:\.\d{3})+),(\d{1,2})$/.exec(text);
  if (!match) return undefined;

  const [, units, decimals = ""] = match;
  return Number(units.replace(/\D/g, "") + decimals.padEnd(2, "0")) || undefined;
}

// Returns the `order` in the form, or the `problem` with it.
function readForm() {
  const side = by("order").elements.side.value;
  if (!side) return { problem: "Choose Buy or Sell." };

  const shares = by("quantity").value.trim();
  const quantity = Number(shares);
  if (!/^\d+$/.test(shares) || quantity < 1 || quantity > MAX_SHARES) return { problem: "Write the shares in digits, like 1000." };

  const order = { symbol: chosen, side, type: by("type").value, quantity };
  if (order.type === "market") return { order };

  order.price = parsePrice(by("price").value.trim());
  return order.price ? { order } : { problem: "Write the price like 10.50 or 10,50." };
}

// What an order costs or yields. For a market order, it is an estimate from the best prices of the book.
function describeTotal({ symbol, side, quantity, price: limit }) {
  const isBuy = side === "buy";
  if (limit) return `Total: ${isBuy ? "at most" : "at least"} ${price(limit * quantity)}`;

  const { bids = [], asks = [] } = symbols.get(symbol) ?? {};
  let shares = 0;
  let total = 0;
  for (const [ticks, available] of isBuy ? asks : bids) {
    const traded = Math.min(available, quantity - shares);
    shares += traded;
    total += traded * ticks;
  }

  if (shares === 0) return `Nobody ${isBuy ? "offers" : "wants"} ${symbol} now.`;
  return `Total: about ${price(total)}${shares < quantity ? ` for the first ${grouped(shares)}` : ""}`;
}

// Why no order can be sent now; undefined if one can.
function obstacle() {
  if (!isConnected() || !chosen) return "Not connected";
  return isPaused ? "Trading is paused" : undefined;
}

function isConnected() {
  return navigator.onLine && socket?.readyState === WebSocket.OPEN;
}

// Unchanged text is left alone, so that a screen reader does not repeat it.
function setText(id, text) {
  if (by(id).textContent !== text) by(id).textContent = text;
}

function drawForm() {
  const { order, problem } = readForm();
  setText("total", problem ?? describeTotal(order));
  by("price").disabled = by("type").value === "market";

  let label = "Place the order";
  if (order) {
    const verb = order.side === "buy" ? "Buy" : "Sell";
    label = `${verb} ${grouped(order.quantity)} ${order.symbol} at ${order.price ? price(order.price) : "any price"}`;
  }
  setText("send", obstacle() ?? label);
  by("send").disabled = obstacle() !== undefined;
}

function drawSymbols() {
  const select = by("symbol");
  if (select.length !== symbols.size) select.replaceChildren(...[...symbols.keys()].map(name => new Option(name)));
  if (select.value !== chosen) select.value = chosen;
}

function drawAccount() {
  if (!account || !chosen) return;

  const { trader, cash } = account;
  const shares = account.shares[chosen] ?? { free: 0, held: 0 };
  const held = [];
  if (cash.held) held.push(price(cash.held));
  if (shares.held) held.push(`${grouped(shares.held)} ${chosen}`);

  const free = `${trader} has ${price(cash.free)} and ${grouped(shares.free)} ${chosen} free`;
  setText("account", held.length ? `${free}; open orders hold ${held.join(" and ")}` : free);
}

const averagePrice = order => price(Math.round(order.value / order.filled));

function orderRow(order) {
  const name = element("td", `${order.side} ${order.symbol}`, order.side === "buy" ? "good" : "bad");
  const limit = element("td", order.price ? price(order.price) : "any", "number");

  const traded = element("td", `${grouped(order.filled)} of ${grouped(order.quantity)}`, "number");
  if (order.filled) traded.append(element("small", `at ${averagePrice(order)}`));

  const status = element("td");
  if (order.status === "open") {
    const cancel = element("button", "Cancel", "quiet");
    cancel.addEventListener("click", () => send({ action: "cancel", id: order.id }));
    status.append(cancel);
  } else {
    status.append(order.status, element("small", order.reason));
  }

  const row = element("tr");
  row.append(name, limit, traded, status);
  return row;
}

function drawOrders() {
  const newest = [...ownOrders.values()].sort((one, other) => other.number - one.number);
  const finished = newest.filter(order => order.status !== "open");
  for (const order of finished.slice(MAX_FINISHED)) ownOrders.delete(order.id);

  by("own").replaceChildren(...newest.filter(order => ownOrders.has(order.id)).map(orderRow));
}

function report(text, className = "") {
  by("sent").textContent = text;
  by("sent").className = className;
}

function reportOutcome(order) {
  const reason = order.reason ? ` (${order.reason})` : "";
  const paid = order.filled ? ` at ${averagePrice(order)}` : "";
  report(`${order.side} ${grouped(order.quantity)} ${order.symbol}: ${order.status}${reason}, ${grouped(order.filled)} traded${paid}`);
}

async function loadFinished() {
  const { orders = [] } = await load(`orders?status=all&limit=${MAX_FINISHED}`) ?? {};
  // What the WebSocket has sent meanwhile is newer.
  for (const order of orders) if (!ownOrders.has(order.id)) ownOrders.set(order.id, order);
  drawOrders();
}

// Loads the account a little later, since many orders may change at once.
function scheduleAccount() {
  if (isAccountDue) return;
  isAccountDue = true;

  setTimeout(async () => {
    isAccountDue = false;
    if (isLeaving) return;
    account = await load("account") ?? account;
    drawAccount();
  }, 100);
}

function onMessage(event) {
  const { open, orders = [], errors = [] } = JSON.parse(event.data);
  if (open) {
    ownOrders.clear();
    loadFinished();
  }

  for (const order of open ?? orders) {
    ownOrders.set(order.id, order);
    if (pending.delete(order.id)) reportOutcome(order);
  }
  for (const { id, detail } of errors) {
    pending.delete(id);
    report(detail, "bad");
  }

  drawOrders();
  scheduleAccount();
}

function onClose() {
  if (pending.size) report("The connection was lost. When it is back, your orders show whether the request arrived.", "bad");
  pending.clear();
  drawForm();

  // A WebSocket does not show the status with which it was refused.
  if (!isLeaving) checkLogin();
  setTimeout(connect, RECONNECT_MS);
}

function connect() {
  const url = address("ws?symbols=");
  url.protocol = url.protocol.replace("http", "ws");
  socket = new WebSocket(url);
  socket.onopen = drawForm;
  socket.onmessage = onMessage;
  socket.onclose = onClose;
}

function send(request) {
  if (!isConnected()) return report("Not connected: nothing was sent.", "bad");

  pending.add(request.id);
  report("Sent, waiting for the exchange.", "soft");
  socket.send(JSON.stringify(request));
}

by("order").addEventListener("submit", event => {
  event.preventDefault();
  const { order, problem } = readForm();
  if (problem) return report(problem, "bad");

  const id = `${Date.now().toString(36)}-${Math.random().toString(36).slice(2)}`;
  send({ id, ...order });
});

// A market order has no limit that would bound a slip, so it takes the button itself.
by("order").addEventListener("keydown", event => {
  if (event.key === "Enter" && by("type").value === "market" && event.target !== by("send")) event.preventDefault();
});

by("order").addEventListener("input", event => {
  if (event.target === by("symbol")) {
    chosen = event.target.value;
    draw();
  }
  drawForm();
});

addEventListener("market", () => {
  drawSymbols();
  drawForm();
  drawAccount();
});

// After the logout, the service would refuse further requests.
addEventListener("beforeunload", () => { isLeaving = true; });
connect();
