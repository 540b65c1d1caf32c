// For the role `operate`: all accounts by their worth, and the button that pauses trading.

const ACCOUNTS_PER_PAGE = 50;
const ACCOUNTS_REFRESH_MS = 2000;

function accountRow({ trader, worth, cash, open_orders: openOrders }) {
  // A phone has no room for the columns, and shows the label with each figure.
  const figure = (label, text) => element("td", { class: "number", "data-label": label }, text);

  return element("tr", {},
    // Without the quotes, "ben " would look like "ben".
    element("td", {}, trader === trader.trim() ? trader : `"${trader}"`),
    figure("Worth", price(worth)),
    figure("Cash", price(cash.free + cash.held)),
    figure("Open orders", grouped(openOrders)),
  );
}

const accountList = pagedList(by("accounts"), {
  path: "accounts",
  member: "accounts",
  limit: ACCOUNTS_PER_PAGE,
  key: ({ trader }) => trader,
  row: accountRow,
});
setInterval(() => document.hidden || accountList.reload(), ACCOUNTS_REFRESH_MS);

onClick(by("pause"), () => requestJson("PATCH", "trading", { json: { paused: !isPaused } }));

addEventListener("market", () => {
  setText(by("pause"), isPaused ? "Resume trading" : "Pause trading");
  by("pause").disabled = isBusy(by("pause"));
});

addEventListener("reconnect", () => clearError(by("operator")));
