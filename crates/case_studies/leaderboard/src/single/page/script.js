const by = id => document.getElementById(id);
const grouped = new Intl.NumberFormat("en").format;
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");
// The leaders by place, and the table row of each.
let board = [], isDrawScheduled = false;
const rows = new Map();

function show({ entries, figures }) {
  for (const entry of entries) board[entry.place] = entry;
  by("figures").replaceChildren(...figures.map(([name, value]) => {
    const figure = document.createElement("div");
    figure.append(document.createElement("dt"), document.createElement("dd"));
    figure.firstChild.textContent = name;
    figure.lastChild.textContent = value;
    return figure;
  }));
  if (!isDrawScheduled) requestAnimationFrame(draw);
  isDrawScheduled = true;
}

function draw() {
  isDrawScheduled = false;
  const list = by("board"), top = row => row.getBoundingClientRect().top;
  const before = new Map(Array.from(list.children, row => [row, top(row)]));
  const gone = new Set(rows.keys());
  board.forEach((entry, place) => {
    gone.delete(entry.participant);
    const row = rows.get(entry.participant) ?? by("row").content.firstElementChild.cloneNode(true);
    const set = (part, text) => row.querySelector(part).textContent = text;
    set(".rank", board.findIndex(other => other.points === entry.points) + 1);
    set(".name", entry.name);
    set(".points", grouped(entry.points));
    moved(row, place, !rows.has(entry.participant) && before.size > 0);
    rows.set(entry.participant, row);
    if (list.children[place] !== row) list.insertBefore(row, list.children[place] ?? null);
  });
  for (const participant of gone) {
    rows.get(participant).remove();
    rows.delete(participant);
  }
  for (const [row, was] of reducedMotion.matches ? [] : before) {
    const by = row.isConnected ? was - top(row) : 0;
    if (by) row.animate([{ transform: `translateY(${by}px)` }, { transform: "none" }], { duration: 250, easing: "ease-out" });
  }
}

// Shows how many places a participant has moved within the last seconds.
function moved(row, place, isNew) {
  if (row.place === place) return;
  row.from ??= isNew ? Infinity : row.place ?? place;
  row.place = place;
  const up = row.from - place, mark = row.querySelector(".move");
  mark.className = `move ${up > 0 ? "good" : "bad"}`;
  mark.textContent = up === Infinity ? "new" : up > 0 ? `▲ ${up}` : up < 0 ? `▼ ${-up}` : "";
  clearTimeout(row.timer);
  row.timer = setTimeout(() => { mark.textContent = ""; row.from = undefined; }, 4000);
}

follow("events", {
  state: all => { board = []; show(all); },
  change: show,
});

by("find").addEventListener("submit", async event => {
  event.preventDefault();
  const number = by("number").value.replace(/[\s,.]/g, "");
  try {
    const response = await fetch(`participants/${encodeURIComponent(number)}`);
    const { name, rank, points } = response.ok ? await response.json() : {};
    by("found").textContent = response.ok ? `${name}: place ${grouped(rank)}, ${grouped(points)} points`
      : response.status === 404 ? `${number} has no points.`
      : response.status === 400 ? "That is not the number of a participant."
      : "The board does not respond; try again.";
  } catch {
    by("found").textContent = "The server does not respond; try again.";
  }
});
