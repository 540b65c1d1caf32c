// For the role `operate`: all accounts by their worth, and the button that pauses trading.

const ACCOUNTS_PER_PAGE = 50;
const ACCOUNTS_REFRESH_MS = 2000;
let accountsOffset = 0;

function accountRow({ trader, worth, cash, open_orders: openOrders }) {
  const row = element("tr");
  row.append(
    element("td", trader),
    element("td", price(worth), "number"),
    element("td", price(cash.free + cash.held), "number"),
    element("td", grouped(openOrders), "number"),
  );
  return row;
}

async function loadAccounts() {
  const offset = accountsOffset;
  // The header shows a lost connection, and the next refresh tries again.
  const response = await fetchOrLogin(`accounts?offset=${offset}&limit=${ACCOUNTS_PER_PAGE}`).catch(() => undefined);
  if (!response?.ok) return;

  const { accounts, total } = await response.json();
  const end = offset + accounts.length;
  by("accounts").replaceChildren(...accounts.map(accountRow));
  by("accounts-shown").textContent = total ? `${grouped(offset + 1)} to ${grouped(end)} of ${grouped(total)}.` : "Nobody has traded yet.";
  by("accounts-previous").hidden = offset === 0;
  by("accounts-next").hidden = end >= total;
}

function turnAccounts(pages) {
  accountsOffset = Math.max(0, accountsOffset + pages * ACCOUNTS_PER_PAGE);
  loadAccounts();
}

async function setPaused(paused) {
  const request = { method: "PATCH", headers: { "content-type": "application/json" }, body: JSON.stringify({ paused }) };
  let error = "";
  try {
    const response = await fetchOrLogin("trading", request);
    if (!response.ok) error = (await response.json()).detail;
  } catch {
    error = "The service did not respond.";
  }

  by("pause-error").textContent = error;
  by("pause-error").hidden = !error;
}

by("accounts-previous").addEventListener("click", () => turnAccounts(-1));
by("accounts-next").addEventListener("click", () => turnAccounts(1));
by("pause").addEventListener("click", () => setPaused(!isPaused));

addEventListener("market", () => {
  const label = isPaused ? "Resume trading" : "Pause trading";
  if (by("pause").textContent !== label) by("pause").textContent = label;
  by("pause").disabled = false;
});

const accountsTimer = setInterval(() => document.hidden || loadAccounts(), ACCOUNTS_REFRESH_MS);
// After the logout, the service would refuse further requests.
addEventListener("beforeunload", () => clearInterval(accountsTimer));
loadAccounts();
