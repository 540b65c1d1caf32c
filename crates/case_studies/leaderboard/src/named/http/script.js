// Keeps the page of a board up to date, and suggests the viewer's time zone for a new board.
const byId = id => document.getElementById(id);

// The path of the board, if the page is live.
const boardPath = byId("table")?.dataset.live;
// The service sends an event every two seconds, if only an empty change.
const MAX_SILENCE_MS = 5000;
if (boardPath) follow(`${boardPath}/events`, { state: showBoard, change: showLive, connected: showLink });

function showLive() {
  if (byId("link").className !== "good") showConnection(true);
  expectEvent(MAX_SILENCE_MS, "the service does not answer");
}

function showBoard(board) {
  showLive();
  document.title = board.title;
  setText(document.querySelector("h1"), board.title);
  setText(byId("participants"), board.participants.toLocaleString("en"));
  setText(byId("ends"), board.ends);
  setText(byId("removed"), "");
  byId("table").hidden = false;
  if (byId("warning")) setText(byId("warning"), board.warning);
  if (byId("season").textContent !== String(board.season)) showSeason(board.season);

  const showsId = row => row.shows_id || ("showsIds" in byId("table").dataset && row.name !== row.id);
  updateRows(byId("rows"), board.rows, row => row.id, row => element("tr", {},
    element("td", { class: "number" }, row.rank),
    element("td", { class: "name" }, row.name, showsId(row) && element("span", { class: "soft" }, ` (${row.id})`)),
    element("td", { class: "number" }, row.points)));

  const shown = board.rows.length;
  showPager(byId("leaders"), { shown, total: board.participants, next: board.participants > shown ? shown : null });
}

function showSeason(season) {
  setText(byId("season"), season);

  const earlier = byId("earlier").querySelector("a");
  earlier.href = `${boardPath}?season=${season - 1}`;
  setText(earlier, `Final table of season ${season - 1}`);
  byId("earlier").hidden = season === 1;

  // The viewer's consent to end a season does not pass to the next one.
  byId("end")?.reset();
  byId("end")?.setAttribute("action", `${boardPath}/seasons/${season}/end`);
}

// A browser does not show why a stream has ended, so this asks whether the board is gone.
async function showLink(isConnected) {
  if (isConnected) return showLive();
  expectNoEvent();
  showConnection(false);

  const status = await requestJson("GET", `${boardPath}?limit=1`).then(() => 200, error => error.status);
  if (status !== 404) return;
  setText(byId("removed"), "This board has been removed.");
  byId("table").hidden = true;
}

const timeZone = byId("time_zone");
if (timeZone) timeZone.value = Intl.DateTimeFormat().resolvedOptions().timeZone ?? "UTC";
