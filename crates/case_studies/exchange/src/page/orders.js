// The order form, and the account and the orders of the trader. Requests go over a WebSocket.
//
// A request is sent at once or never: prices may have moved by the time that a lost connection is back.

// The open orders, by id.
const openOrders = new Map();
// The orders that have ended last, by id, in the order in which they ended.
const finishedOrders = new Map();
// The requests that have no response yet, with the functions that settle their promises.
const pending = new Set();
const MAX_OPEN_SHOWN = 100;
const MAX_FINISHED = 10;
const MAX_SHARES = 2 ** 32 - 1;
const MAX_PRICE = Number(by("order").dataset.maxPrice);
const RECONNECT_MS = 1000;
const RESPONSE_TIMEOUT_MS = 30_000;
// How the API explains that an order was cancelled in favor of a later one.
const SELF_TRADE = "it would have traded with a later order of the same trader";
let socket;
let account;
let isRefreshDue = false;
let hasMoreFinished = false;
// The list "All orders", once it has been opened.
let allOrders;
// What the status of the form is about: the `request` that was sent last, the newest state of its `order` once that is
// known, the trader's own orders that it has `displaced`, and whether it `isRepeated` or `isInterrupted`.
let placed;

// The URL of a route. On a service without tokens, it names the trader of this page.
function address(path) {
  const url = new URL(path, document.baseURI);
  const trader = new URLSearchParams(location.search).get("trader");
  if (trader) url.searchParams.set("trader", trader);
  return url;
}

// The JSON at a route, or undefined. After a failure, the next message of the WebSocket loads it again.
function load(path) {
  return requestJson("GET", address(path)).catch(() => undefined);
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
  if (!order.price) return { problem: "Write the price like 10.50 or 10,50." };
  return order.price <= MAX_PRICE ? { order } : { problem: `The price must be from ${price(1)} to ${price(MAX_PRICE)}.` };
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

function drawForm() {
  const { order, problem } = readForm();
  setText(by("total"), problem ?? describeTotal(order));
  by("price").disabled = by("type").value === "market";

  let label = "Place the order";
  if (order) {
    const verb = order.side === "buy" ? "Buy" : "Sell";
    label = `${verb} ${grouped(order.quantity)} ${order.symbol} at ${order.price ? price(order.price) : "any price"}`;
  }
  setText(by("send"), obstacle() ?? label);
  by("send").disabled = obstacle() !== undefined || isBusy(by("order"));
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
  setText(by("account"), held.length ? `${free}; open orders hold ${held.join(" and ")}` : free);
}

const averagePrice = order => price(Math.round(order.value / order.filled));

function orderRow(order) {
  const { id, side, symbol, filled, quantity, status, reason } = order;
  const cancel = () => onClick(element("button", { class: "quiet" }, "Cancel"), () => send({ action: "cancel", id }));

  return element("tr", {},
    element("td", { class: side === "buy" ? "good" : "bad" }, `${side} ${symbol}`),
    numberCell(order.price ? price(order.price) : "any"),
    numberCell(`${grouped(filled)} of ${grouped(quantity)}`, filled > 0 && element("small", {}, `at ${averagePrice(order)}`)),
    status === "open" ? element("td", {}, cancel()) : element("td", {}, status, element("small", {}, reason)),
  );
}

// Shows the open orders, the newest first, and below them those that have ended last.
function drawOrders() {
  const open = [...openOrders.values()].sort((one, other) => other.number - one.number);
  const shown = [...open.slice(0, MAX_OPEN_SHOWN), ...[...finishedOrders.values()].reverse()];
  updateRows(by("own"), shown, order => order.id, orderRow);

  const notes = [];
  if (open.length > MAX_OPEN_SHOWN) notes.push(`Showing ${MAX_OPEN_SHOWN} of ${grouped(open.length)} open orders.`);
  if (hasMoreFinished) notes.push(`Showing ${MAX_FINISHED} finished orders; there are more.`);
  unlessPressed(by("own-cut"), () => setText(by("own-cut"), notes.join(" ")));
}

function remember(order) {
  trackPlaced(order);
  if (order.status === "open") return openOrders.set(order.id, order);

  openOrders.delete(order.id);
  // Setting a key that is there would keep its place.
  finishedOrders.delete(order.id);
  finishedOrders.set(order.id, order);
  if (finishedOrders.size > MAX_FINISHED) {
    finishedOrders.delete(finishedOrders.keys().next().value);
    hasMoreFinished = true;
  }
}

// Starts again from the list of all open orders, and loads those that have ended without a message.
async function restart(open) {
  const wereOpen = [...openOrders.keys()];
  openOrders.clear();
  open.forEach(remember);

  const ended = wereOpen.filter(id => !openOrders.has(id)).slice(0, MAX_FINISHED);
  const [newest, ...endedOrders] = await Promise.all([
    load(`orders?status=finished&limit=${MAX_FINISHED}`),
    ...ended.map(id => load(`orders/${id}`)),
  ]);
  if (newest?.next) hasMoreFinished = true;

  // An old order that has just ended must not be pushed out by the newest ones, so it comes after them.
  const known = [...finishedOrders.values()];
  const missed = newest?.orders.filter(order => !finishedOrders.has(order.id)).reverse() ?? [];
  const newestKnown = Math.max(0, ...known.map(order => order.number));
  const older = missed.filter(order => order.number < newestKnown);
  const newer = missed.filter(order => order.number > newestKnown);

  finishedOrders.clear();
  [...older, ...known, ...newer, ...endedOrders.filter(Boolean)].forEach(remember);
  drawOrders();
  drawPlaced();
}

// Notes a change that concerns the order of the form.
function trackPlaced(order) {
  if (!placed) return;
  const { request, displaced } = placed;

  if (order.id === request.id) {
    placed.order = order;
  } else if (!placed.order && order.reason === SELF_TRADE && openOrders.has(order.id)) {
    // These changes come just before the response.
    if (order.symbol === request.symbol && order.side !== request.side) displaced.push(order);
  }
}

function drawPlaced() {
  if (!placed?.order) return;
  const { order, displaced, isRepeated } = placed;

  let text = describeOutcome(order);
  if (isRepeated) text += ". It had arrived before, so it was not placed again.";
  if (displaced.length) {
    const [{ side, quantity, symbol, price: ticks }] = displaced;
    const which = displaced.length > 1
      ? `${grouped(displaced.length)} of your own orders`
      : `your own order to ${side} ${grouped(quantity)} ${symbol} at ${price(ticks)}`;
    text += `. It cancelled ${which}, because you cannot trade with yourself.`;
  }
  showStatus(by("order"), text);
}

// Replaces the errors from the time without a connection. For the order of the form, it finds out what happened.
async function explainAfterReconnect() {
  clearError(by("orders"));
  const unsettled = placed;
  if (!unsettled?.isInterrupted || unsettled.order) return;

  const found = await load(`orders?status=all&limit=1&q=${unsettled.request.id}`);
  if (placed !== unsettled || placed.order) return;

  if (!found) return clearError(by("order"));
  placed.order = found.orders[0];
  if (!placed.order) showStatus(by("order"), "Connected again. The order has not arrived, so you can send it again.", "soft");
  drawPlaced();
}

// Loads the account and the list of all orders a little later, since many orders may change at once.
function scheduleRefresh() {
  if (isRefreshDue) return;
  isRefreshDue = true;

  setTimeout(async () => {
    isRefreshDue = false;
    if (by("history").open) allOrders?.reload();
    account = await load("account") ?? account;
    unlessPressed(by("account"), drawAccount);
  }, 100);
}

function describeOutcome(order) {
  const reason = order.reason ? ` (${order.reason})` : "";
  const paid = order.filled ? ` at ${averagePrice(order)}` : "";
  return `${order.side} ${grouped(order.quantity)} ${order.symbol}: ${order.status}${reason}, ${grouped(order.filled)} traded${paid}`;
}

function onMessage(event) {
  const { open, orders = [], errors = [] } = JSON.parse(event.data);
  if (open) restart(open).then(explainAfterReconnect);
  orders.forEach(remember);

  for (const { request, resolve, reject } of pending) {
    // A trade that changes an order is not the response to its cancellation.
    const order = orders.find(({ id, status }) => id === request.id && (request.action !== "cancel" || status !== "open"));
    const error = errors.find(({ id }) => id === request.id);
    if (error) reject(Object.assign(new Error(error.detail), { isRefusal: true }));
    else if (order) resolve(order);
  }

  drawOrders();
  drawPlaced();
  scheduleRefresh();
}

function onClose() {
  const lost = new Error("The connection was lost. When it is back, your orders show whether the request arrived.");
  for (const { reject } of pending) reject(lost);
  drawForm();

  // A WebSocket does not show the status with which it was refused.
  checkLogin();
  setTimeout(connect, RECONNECT_MS);
}

function connect() {
  if (!isLoginCurrent()) return;

  const url = address("ws?symbols=");
  url.protocol = url.protocol.replace("http", "ws");
  socket = new WebSocket(url);
  socket.onopen = drawForm;
  socket.onmessage = onMessage;
  socket.onclose = onClose;
}

// Sends a request, and returns a description of its order after the response.
async function send(request) {
  if (!isLoginCurrent() || !isConnected()) throw new Error("Not connected: nothing was sent.");

  const waiting = { request };
  const response = new Promise((resolve, reject) => Object.assign(waiting, { resolve, reject }));
  const timer = setTimeout(() => waiting.reject(new Error("The exchange does not answer. Try again.")), RESPONSE_TIMEOUT_MS);
  pending.add(waiting);

  try {
    socket.send(JSON.stringify(request));
    return describeOutcome(await response);
  } finally {
    clearTimeout(timer);
    pending.delete(waiting);
  }
}

// The key is the id of the order, which the exchange places only once.
onSubmit(by("order"), async ({ key }) => {
  const isRepeated = placed?.order?.id === key;
  placed = undefined;
  const { order, problem } = readForm();
  if (problem) throw new Error(problem);

  const request = { id: key, ...order };
  placed = { request, displaced: [], isRepeated };
  showStatus(by("order"), "Sent, waiting for the exchange.", "soft");

  // From the response on, each change of the order updates the status.
  await send(request).catch(error => {
    if (error.isRefusal) placed = undefined;
    else placed.isInterrupted = true;
    throw error;
  });
});

// A form that stops being busy enables its button, but the connection may have been lost meanwhile.
new MutationObserver(drawForm).observe(by("order"), { attributeFilter: ["aria-busy"] });

by("history").addEventListener("toggle", () => {
  if (!by("history").open) return;
  if (allOrders) return allOrders.reload();

  const path = address("orders?status=all");
  allOrders = pagedList(by("all-orders"), { path, member: "orders", key: order => order.id, row: orderRow });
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
  unlessPressed(by("account"), drawAccount);
});

connect();
