// Draws the market from the event stream of the page. The scripts for traders and operators use its helpers, and listen
// to the event "market", which follows each drawing, and to "reconnect", which follows an interruption of the stream.
const by = id => document.getElementById(id);
const grouped = new Intl.NumberFormat("en").format;
// Prices are in ticks, a hundred to the unit.
const money = new Intl.NumberFormat("en", { minimumFractionDigits: 2 });
const price = ticks => money.format(ticks / 100);
const LINE = 600, TRADES = 16, DEPTH = 10;
const symbols = new Map();
// The name of the symbol that is shown.
let chosen;
let isPaused = false;
// Whether a drawing is scheduled.
let isDue = false;
// The service sends ten events a second.
const MAX_SILENCE_MS = 3000;

// Applies an event: the whole state, or a change with only the new prices and trades.
function applyUpdate(all, isWhole) {
  showLink(true);
  for (const symbol of all.symbols) {
    const before = isWhole ? undefined : symbols.get(symbol.name);
    if (before) {
      symbol.prices = [...before.prices, ...symbol.prices].slice(-LINE);
      symbol.trades = [...before.trades, ...symbol.trades].slice(-TRADES);
    }
    symbols.set(symbol.name, symbol);
  }
  chosen = symbols.has(chosen) ? chosen : symbols.keys().next().value;
  isPaused = all.figures.some(([name, value]) => name === "Trading" && value === "paused");
  const figure = ([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value));
  updateRows(by("figures"), all.figures, ([name]) => name, figure);
  if (!isDue) requestAnimationFrame(draw);
  isDue = true;
}

function draw() {
  isDue = false;
  for (const symbol of symbols.values()) drawButton(symbol);
  const { name, prices, trades, bids, asks } = symbols.get(chosen);
  setText(by("name"), prices.length ? `${name} ${price(prices.at(-1))}` : name);
  drawLine(prices);

  const deepest = Math.max(1, ...bids.concat(asks).map(([, quantity]) => quantity));
  drawTable(by("bids"), 2, bids, level => levelRow(level, deepest, true));
  drawTable(by("asks"), 2, asks, level => levelRow(level, deepest, false));
  drawTable(by("trades"), 3, trades.toReversed(), tradeRow);
  dispatchEvent(new Event("market"));
}

// Empty rows keep the page still while orders and trades arrive.
function drawTable(body, columns, items, row) {
  const emptyRow = () => element("tr", {}, ...Array.from({ length: columns }, () => element("td")));
  const places = [...Array(DEPTH).keys()];
  updateRows(body, places, place => place, place => place < items.length ? row(items[place]) : emptyRow());
}

// Removes the status of a form or a section if it is an error.
function clearError(place) {
  if (place.querySelector(":scope > [role=status].bad")) showStatus(place, "");
}

function numberCell(...children) {
  return element("td", { class: "number" }, ...children);
}

function levelRow([ticks, quantity], deepest, isBid) {
  const cells = [numberCell(grouped(quantity)), element("td", { class: `number ${isBid ? "good" : "bad"}` }, price(ticks))];
  return element("tr", { style: `--share: ${100 * quantity / deepest}%` }, ...isBid ? cells : cells.reverse());
}

function tradeRow([ticks, quantity, isBuy]) {
  const side = element("td", { class: isBuy ? "good" : "bad" }, isBuy ? "buys" : "sells");
  return element("tr", {}, side, numberCell(price(ticks)), numberCell(grouped(quantity)));
}

const buttons = new Map();
function drawButton({ name, prices }) {
  let button = buttons.get(name);
  if (!button) {
    button = element("button", { type: "button", title: "Change in the last minute" });
    const line = document.createElementNS("http://www.w3.org/2000/svg", "svg");
    line.setAttribute("viewBox", `0 0 ${LINE} 100`);
    line.setAttribute("preserveAspectRatio", "none");
    line.append(document.createElementNS("http://www.w3.org/2000/svg", "polyline"));
    button.append(element("strong", {}, name), element("span", { class: "last" }), element("span"), element("span", { class: "change" }), line);
    button.addEventListener("click", () => { chosen = name; draw(); });
    buttons.set(name, button);
    by("symbols").append(button);
  }
  button.setAttribute("aria-pressed", name === chosen);
  if (!prices.length) return;
  const change = 100 * (prices.at(-1) / prices[0] - 1), mark = button.children[3];
  button.children[1].textContent = price(prices.at(-1));
  mark.textContent = `${change < 0 ? "−" : "+"}${Math.abs(change).toFixed(2)} %`;
  mark.className = `change ${change < 0 ? "bad" : "good"}`;
  const low = Math.min(...prices), range = Math.max(1, Math.max(...prices) - low);
  const points = prices.map((ticks, index) => `${LINE - prices.length + index},${(100 - 100 * (ticks - low) / range).toFixed(1)}`);
  button.querySelector("polyline").setAttribute("points", points.join(" "));
}

function drawLine(prices) {
  const svg = by("line"), width = svg.clientWidth, height = svg.clientHeight, axisWidth = 62;
  if (!prices.length || !width) return svg.replaceChildren();
  const low = Math.min(...prices), high = Math.max(...prices), range = Math.max(1, high - low);
  const y = ticks => 10 + (height - 20) * (1 - (ticks - low) / range);
  const x = index => (width - axisWidth) * (LINE - prices.length + index) / (LINE - 1);
  const make = (name, attributes, text) => {
    const node = document.createElementNS("http://www.w3.org/2000/svg", name);
    for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
    if (text) node.textContent = text;
    return node;
  };
  const marks = [...new Set([low, Math.round((low + high) / 2), high])].flatMap(ticks => [
    make("line", { x1: 0, x2: width - axisWidth, y1: y(ticks), y2: y(ticks) }),
    make("text", { x: width - axisWidth + 6, y: y(ticks) + 4 }, price(ticks)),
  ]);
  const points = prices.map((ticks, index) => `${x(index).toFixed(1)},${y(ticks).toFixed(1)}`).join(" ");
  svg.replaceChildren(...marks, make("polyline", { points }));
}

function showLink(isConnected) {
  expectNoEvent();
  // Setting the same text again would make a screen reader repeat it.
  if (!isConnected || by("link").className !== "good") {
    if (isConnected && by("link").className === "bad") dispatchEvent(new Event("reconnect"));
    showConnection(isConnected);
  }
  if (isConnected && by("link").hasAttribute("data-steady")) expectEvent(MAX_SILENCE_MS, "the exchange does not answer");
}

follow("events", {
  state: all => { symbols.clear(); applyUpdate(all, true); },
  change: change => applyUpdate(change, false),
  connected: showLink,
});
