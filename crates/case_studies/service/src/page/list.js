// Pages and filters a list without loading the page again. `root` is the element that `service::list::Frame` renders.

// Says how much of a list is shown, and points the link "Next page" to the cursor `next`. `Frame` has the same words.
function showPager(root, { shown, next = null, total = null }) {
  const count = number => number.toLocaleString("en");
  let text = "";
  if (total > shown) text = `Showing ${count(shown)} of ${count(total)}.`;
  else if (next !== null) text = shown ? `Showing ${count(shown)}; there are more.` : "Nothing found so far.";
  else if (!shown) text = "Nothing found.";

  unlessPressed(root, () => {
    setText(root.querySelector(".pager .count"), text);

    const link = root.querySelector(".pager .next");
    const url = new URL(link.href);
    url.searchParams.set("after", next ?? "");
    link.href = url;
    link.hidden = next === null;
  });
}

// Loads one page of a list. Without a `member`, the body is a bare array, and the header Link leads to the next page.
async function loadListing(url, member) {
  const response = await fetchInTime(url, { headers: { accept: "application/json" } });
  const body = await readJson(response);
  if (member) return { body, items: body[member], next: body.next ?? null, total: body.total };

  const link = /<([^>]*)>; rel="next"/.exec(response.headers.get("link"));
  return { body, items: body, next: link && new URL(link[1], url).searchParams.get("after") };
}

// Fills the <tbody> of a list from the array `member` at `path`, which takes `q`, `after` and `limit`. `key` and `row` are
// those of `updateRows`. `loaded` receives the body of each response.
//
// Returns `reload()`, which loads the page that is shown again, and `filter()`, which returns the text of the filter.
function pagedList(root, { path, member, key, row, limit = 20, loaded = () => {} }) {
  const filterForm = root.querySelector("form[role=search]");
  // The parameter `after` of each page from the second to the one that is shown.
  let cursors = [];
  let next = null;
  let text = "";
  let newestRequest = 0;
  let isLoading = false;
  let isStale = false;

  async function load() {
    const url = new URL(path, document.baseURI);
    url.searchParams.set("limit", limit);
    if (text) url.searchParams.set("q", text);
    if (cursors.length) url.searchParams.set("after", cursors.at(-1));

    const request = ++newestRequest;
    isLoading = true;
    isStale = false;
    const outcome = await loadListing(url, member).catch(error => ({ error }));
    // The viewer has asked for another page meanwhile.
    if (request !== newestRequest) return;

    isLoading = false;
    showStatus(root, outcome.error?.message ?? "", "bad");
    if (!outcome.error) show(outcome);
    if (isStale) await load();
  }

  function show(listing) {
    const { body, items, total } = listing;
    next = listing.next;
    updateRows(root.querySelector("tbody"), items, key, row);
    showPager(root, { shown: items.length, next, total });
    root.querySelector(".pager .first").hidden = cursors.length < 2;
    root.querySelector(".pager .previous").hidden = cursors.length < 1;
    loaded(body);
  }

  function turnTo(newCursors) {
    cursors = newCursors;
    // It is the cursor of the page that is left, so a second click must not use it.
    next = null;
    load();
  }

  function onLink(name, turn) {
    root.querySelector(`.pager .${name}`).addEventListener("click", event => {
      event.preventDefault();
      turn();
    });
  }

  onLink("first", () => turnTo([]));
  onLink("previous", () => turnTo(cursors.slice(0, -1)));
  onLink("next", () => turnTo(next === null ? cursors : [...cursors, next]));
  filterForm.addEventListener("submit", event => {
    event.preventDefault();
    text = filterForm.elements.q.value.trim();
    turnTo([]);
  });

  load();
  return {
    // Calls during a request cause only one more, so a live page may call this for each event.
    async reload() {
      if (isLoading) isStale = true;
      else await load();
    },
    filter: () => text,
  };
}
