// Keeps the leaders on the page of a board up to date, and suggests the viewer's time zone for a new board.
const byId = id => document.getElementById(id);

const rows = byId("rows");
if (rows?.dataset.events) follow(rows.dataset.events, {
  state: update => {
    // The next season has begun, which has another page.
    if (String(update.season) !== rows.dataset.season) return location.reload();

    rows.innerHTML = update.rows;
    byId("more").innerHTML = update.more;
    byId("participants").textContent = update.participants;
    if (byId("warning")) byId("warning").textContent = update.warning;
  },
  connected: isConnected => {
    byId("link").textContent = isConnected ? "live" : "not connected, trying again";
    byId("link").className = isConnected ? "good" : "bad";
  },
});

const timeZone = byId("time_zone");
if (timeZone) timeZone.value = Intl.DateTimeFormat().resolvedOptions().timeZone ?? "UTC";
