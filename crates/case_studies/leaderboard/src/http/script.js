const by = id => document.getElementById(id);
const rows = by("rows");

if (rows?.dataset.events) follow(rows.dataset.events, {
  state: shown => {
    // The next season has begun, with another page.
    if (String(shown.season) !== rows.dataset.season) return location.reload();
    rows.innerHTML = shown.rows;
    by("more").innerHTML = shown.more;
    by("participants").textContent = shown.participants;
  },
  connected: is => {
    by("link").textContent = is ? "live" : "not connected, trying again";
    by("link").className = is ? "good" : "bad";
  },
});
