// Pages and filters a list without loading the page again. `root` is the element that `service::list::Frame` renders.

// Says how much of a list is shown, and points the link "Next page" to the cursor `next`. `Frame` has the same words,
// and knows the defaults of `isFirst` and `filter`.
function showPager(root, {
  shown,
  next = null,
  total = null,
  isFirst = root.querySelector(".pager .first").hidden,
  filter = root.querySelector("form[role=search]").elements.q.defaultValue,
}) {
  const count = number => number.toLocaleString("en");
  let text = "";
  if (!shown && next === null && !isFirst) text = "There is nothing on this page any more.";
  else if (total > shown) text = `Showing ${count(shown)} of ${count(total)}.`;
  else if (next !== null) text = shown ? `Showing ${count(shown)}; there are more.` : "Nothing found so far.";
  else if (!shown) text = filter ? "Nothing found." : root.dataset.empty;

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
// Returns these functions:
// - `reload()` loads the page that is shown again.
// - `filter()` returns the text that the list is filtered by.
// - `search()` filters by what the box says now, and returns `{ text, items, next, total }` of the first page.
function pagedList(root, { path, member, key, row, limit = 20, loaded = () => {} }) {
  const filterForm = root.querySelector("form[role=search]");
  // The parameter `after` of each page from the second to the one that is shown.
  let cursors = [];
  let next = null;
  let text = "";
  let newestRequest = 0;
  let isLoading = false;
  let isStale = false;
  let isTurning = false;

  // Returns the listing or `{ error }`.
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
    if (request !== newestRequest) return outcome;

    // The last page has lost its items.
    if (cursors.length && outcome.items?.length === 0 && outcome.next === null) return turnTo(cursors.slice(0, -1));

    isLoading = false;
    showStatus(root, outcome.error?.message ?? "", "bad");
    if (!outcome.error) show(outcome);
    if (isStale) await load();
    return outcome;
  }

  function show(listing) {
    const { body, items, total } = listing;
    next = listing.next;
    updateRows(root.querySelector("tbody"), items, key, row);
    showPager(root, { shown: items.length, next, total, isFirst: !cursors.length, filter: text });
    root.querySelector(".pager .first").hidden = cursors.length < 2;
    root.querySelector(".pager .previous").hidden = cursors.length < 1;
    loaded(body);

    // The links are below the list, and the new page begins above.
    if (isTurning && root.getBoundingClientRect().top < 0) root.scrollIntoView();
    isTurning = false;
  }

  function turnTo(newCursors) {
    cursors = newCursors;
    // It is the cursor of the page that is left, so a second click must not use it.
    next = null;
    return load();
  }

  function applyFilter() {
    text = filterForm.elements.q.value.trim();
    return turnTo([]);
  }

  function onLink(name, turn) {
    root.querySelector(`.pager .${name}`).addEventListener("click", event => {
      event.preventDefault();
      isTurning = true;
      turn();
    });
  }

  onLink("first", () => turnTo([]));
  onLink("previous", () => turnTo(cursors.slice(0, -1)));
  onLink("next", () => turnTo(next === null ? cursors : [...cursors, next]));
  filterForm.addEventListener("submit", event => {
    event.preventDefault();
    applyFilter();
  });

  load();
  return {
    // Calls during a request cause only one more, so a live page may call this for each event.
    async reload() {
      if (isLoading) isStale = true;
      else await load();
    },
    filter: () => text,
    async search() {
      const loading = applyFilter();
      const searched = text;
      const { error, items, next, total } = await loading;
      if (error) throw error;
      return { text: searched, items, next, total };
    },
  };
}

// After a search has loaded the page, typing begins the next one. The browser may give the focus after this has run.
for (const box of document.querySelectorAll(".list input[autofocus]")) {
  if (box === document.activeElement) box.select();
  else box.addEventListener("focus", () => box.select(), { once: true });
}
