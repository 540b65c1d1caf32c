// For the role `operate`: all accounts by their worth, and the button that pauses trading.

const ACCOUNTS_PER_PAGE = 50;
const ACCOUNTS_REFRESH_MS = 2000;

function accountRow({ trader, worth, cash, open_orders: openOrders }) {
  return element("tr", {},
    element("td", {}, trader),
    numberCell(price(worth)),
    numberCell(price(cash.free + cash.held)),
    numberCell(grouped(openOrders)),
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
