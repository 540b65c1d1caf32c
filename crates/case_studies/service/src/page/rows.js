// Makes elements, and changes the rows of a live page in place. Text is only ever set as text.

// Makes an element, as in `element("td", { class: "number" }, "12")`. An attribute or a child that is false, null or
// undefined is left out. `onclick` takes a function.
function element(name, { onclick, ...attributes } = {}, ...children) {
  const isPresent = value => value !== false && value !== null && value !== undefined;
  const node = document.createElement(name);

  for (const [attribute, value] of Object.entries(attributes)) {
    if (isPresent(value)) node.setAttribute(attribute, value === true ? "" : value);
  }
  node.onclick = onclick ?? null;
  node.append(...children.filter(isPresent));
  return node;
}

// Unchanged text is left alone, so that it stays selected, and a screen reader does not repeat it.
function setText(node, text) {
  if (node.textContent !== String(text)) node.textContent = text;
}

// Gives `parent` one child for each item, which `row(item)` makes. A row whose `key(item)` is there already, in the
// attribute `data-key`, keeps its elements: only their text and attributes change.
//
// While the mouse is on rows that have buttons, they keep their places, so that a click hits what it was aimed at.
function updateRows(parent, items, key, row) {
  unlessPressed(parent, () => {
    const existing = new Map([...parent.children].map(child => [child.dataset.key, child]));
    const rows = items.map(item => {
      const wanted = row(item);
      wanted.dataset.key = key(item);

      const old = existing.get(wanted.dataset.key);
      existing.delete(wanted.dataset.key);
      return old ? updateNode(old, wanted) : wanted;
    });
    arrangeUnlessAimedAt(parent, rows);
  });
}

// Calls `arrangeRows`, now or when the mouse has left. Meanwhile, rows that are gone stay as inert ones, unless the
// viewer has clicked in them, and new rows only fill free places at the end.
const arrangeUnlessAimedAt = (() => {
  const waiting = new Map();
  const clickedRows = new WeakSet();
  let mouse = null;

  // By position, since an inert row is never the target of an event.
  function isAimedAt(parent) {
    if (!mouse || !parent.querySelector("button")) return false;
    const { left, right, top, bottom } = parent.getBoundingClientRect();
    return left <= mouse.x && mouse.x < right && top <= mouse.y && mouse.y < bottom;
  }

  function arrange(parent, rows) {
    waiting.delete(parent);
    if (!isAimedAt(parent)) return arrangeRows(parent, rows);

    const wanted = new Set(rows);
    const kept = [...parent.children].filter(row => wanted.has(row) || !clickedRows.has(row));
    for (const row of kept) row.inert = !wanted.has(row);

    const added = rows.filter(row => row.parentNode !== parent).slice(0, Math.max(rows.length - kept.length, 0));
    arrangeRows(parent, [...kept, ...added]);
    waiting.set(parent, rows);
  }

  function moveMouse(position) {
    mouse = position;
    for (const parent of [...waiting.keys()]) {
      if (isAimedAt(parent)) continue;
      // An update that waits for the release of a button is newer, and has to stay.
      unlessPressed(waiting.get(parent), () => waiting.has(parent) && arrange(parent, waiting.get(parent)));
    }
  }

  addEventListener("pointermove", ({ pointerType, x, y }) => moveMouse(pointerType === "mouse" ? { x, y } : null));
  addEventListener("scroll", () => moveMouse(mouse));
  addEventListener("keydown", () => moveMouse(null));
  document.documentElement.addEventListener("pointerleave", () => moveMouse(null));
  addEventListener("click", ({ target }) => {
    const row = target.closest("button")?.closest("[data-key]");
    if (row) clickedRows.add(row);
    else if (target.closest("a, button")) moveMouse(null);
  }, { capture: true });

  return arrange;
})();

// Makes `rows` the children of `parent`. A row would lose the focus if it moved, so the others move around it.
function arrangeRows(parent, rows) {
  const kept = new Set(rows);
  for (const child of [...parent.childNodes]) if (!kept.has(child)) child.remove();

  let next = parent.firstChild;
  for (const row of rows) {
    if (row === next || row.contains(document.activeElement)) next = row.nextSibling;
    else parent.insertBefore(row, next);
  }
}

// Makes `old` look like `wanted`, and returns the one of the two that belongs into the page.
function updateNode(old, wanted) {
  if (old.nodeName !== wanted.nodeName) return wanted;
  if (old.nodeType === Node.TEXT_NODE) {
    setText(old, wanted.textContent);
    return old;
  }
  // A form has the viewer's input, and a busy button waits for its response.
  if (old.nodeName === "FORM" || isBusy(old)) return old;

  for (const name of new Set([...old.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name);
    // It is the viewer who opens and closes <details>.
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  old.onclick = wanted.onclick;

  const before = [...old.childNodes];
  arrangeRows(old, [...wanted.childNodes].map((child, index) => before[index] ? updateNode(before[index], child) : child));
  return old;
}

// Calls `update`, but not while a link or a button is pressed: if that moved away before the release, the click would
// be lost. Of the updates that wait for one `target`, only the last is made.
const unlessPressed = (() => {
  // The browser does not always report the release, for example if a menu has opened.
  const MAX_PRESS_MS = 5000;
  const waiting = new Map();
  let isPressed = false;
  let timer;

  function releaseAfter(delay) {
    clearTimeout(timer);
    timer = setTimeout(() => {
      isPressed = false;
      const updates = [...waiting.values()];
      waiting.clear();
      for (const update of updates) update();
    }, delay);
  }

  addEventListener("pointerdown", event => {
    if (event.button !== 0 || !event.target.closest("a, button, input, label, summary")) return;
    isPressed = true;
    releaseAfter(MAX_PRESS_MS);
  });
  // The timer lets the click come first.
  for (const name of ["pointerup", "pointercancel"]) addEventListener(name, () => releaseAfter(0));

  return (target, update) => isPressed ? waiting.set(target, update) : update();
})();
