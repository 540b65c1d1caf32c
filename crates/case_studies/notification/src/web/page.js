// Fills the page of `page.rs` with live data, and sends its forms. What the viewer's roles do not permit is not in the page.

const byId = id => document.getElementById(id);
const channelCard = channel => document.querySelector(`[data-channel=${channel}]`);
const channelLabel = channel => channelCard(channel).dataset.label;
const formatCount = number => number.toLocaleString("en");
const formatNoun = (count, noun) => `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;
const formatTime = millis => new Date(millis).toLocaleString("en-GB");

function cell(text, detail, className) {
  return element("td", { class: className }, text, detail ? element("small", {}, detail) : null);
}

function buttonCell(label, action) {
  return element("td", { class: "number" }, onClick(element("button", { class: "quiet" }, label), action));
}

// A `pagedList` with the function `refresh(hasRows)`, which is called for each live event. It reloads a list that has
// rows about once a second, and less often if the filter makes that slow.
function liveList(id, options) {
  const MIN_PAUSE_MS = 1000;
  const list = pagedList(byId(id), options);
  let due = 0;
  let hadRows = true;

  async function refresh(hasRows) {
    const began = performance.now();
    if (began < due || !(hasRows || hadRows)) return;

    hadRows = hasRows;
    due = Infinity;
    await list.reload();
    due = performance.now() + Math.max(MIN_PAUSE_MS, 10 * (performance.now() - began));
  }

  // Makes the action of a button, which sends a request and then shows the changed list. A response with the status
  // `gone` is no failure: the row is gone already, perhaps by an earlier click whose response was lost.
  const action = (method, path, gone) => async () => {
    try {
      return await requestJson(method, path);
    } catch (error) {
      if (!gone || error.status !== gone.status) throw error;
      return gone.text;
    } finally {
      await list.reload();
    }
  };
  return { ...list, refresh, action };
}

// Each of the next three functions sets up a card, and returns the function that shows the live data in it.

function deadLettersCard() {
  const GONE = { status: 404, text: "That letter has already been sent again or discarded." };
  const box = byId("letters").querySelector("[name=q]");

  const list = liveList("letters", {
    path: "dead-letters",
    key: letter => `${letter.id}.${letter.channel}`,
    row: ({ id, channel, to, address, subject, why, attempts, at, obstacle }) => element("tr", {},
      cell(address && address !== to ? `${to}, ${address}` : to, subject),
      element("td", {}, why,
        element("small", {}, `${channelLabel(channel)}, ${formatNoun(attempts, "attempt")}, ${formatTime(at)}`),
        obstacle && obstacle !== why ? element("small", { class: "bad" }, `Cannot be sent now: ${obstacle}.`) : null),
      buttonCell("Send again", list.action("POST", `dead-letters/${id}/${channel}`, GONE))),
  });

  box.addEventListener("input", () => setText(byId("all"), box.value.trim() ? "Send all matches again" : "Send all again"));
  onClick(byId("all"), () => sendAllAgain(list));

  return ({ dead }) => {
    byId("dead-letters").hidden = false;
    byId("no-dead").hidden = dead > 0;
    byId("letters").hidden = byId("all").hidden = dead === 0;
    list.refresh(dead > 0);
  };
}

// Sends the letters again that the search box selects, whether or not "Find" was pressed, once their number is confirmed.
async function sendAllAgain(list) {
  const { text } = await list.search();
  const path = `dead-letters/resend?q=${encodeURIComponent(text)}`;
  const describeKept = kept => kept ? `Kept: ${formatCount(kept)}. Unblock the address first, or see the reason in the list.` : "";

  const { count, kept, until } = await requestJson("GET", path);
  if (count === 0) throw new Error(`Nothing can be sent again. ${describeKept(kept)}`);

  const question = `Send ${formatNoun(count, "letter")}${text && ` found by “${text}”`} again?`;
  if (!await askToConfirm(question, describeKept(kept))) return "Nothing was sent.";

  // `until` leaves out the letters that have come since the count.
  const done = await list.action("POST", `${path}&until=${until}`)();
  return `Queued again: ${formatCount(done.count)}. ${describeKept(done.kept)}`.trim();
}

// Resolves to whether the viewer has confirmed.
function askToConfirm(question, detail) {
  const dialog = byId("confirm");
  setText(byId("question"), question);
  setText(byId("staying"), detail);

  // The second half of a double click on the button that opens the dialog is no answer.
  for (const id of ["yes", "no"]) byId(id).onclick = ({ detail: clicks }) => clicks > 1 || dialog.close(id);
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise(resolve => dialog.onclose = () => resolve(dialog.returnValue === "yes"));
}

function blockedCard() {
  const list = liveList("addresses", {
    path: "blocked",
    key: recipient => recipient.to,
    row: ({ to, channels, addresses }) => element("tr", {},
      cell(to, addresses.filter(address => address !== to).join(", ")),
      cell(channels.map(channelLabel).join(", ")),
      buttonCell("Unblock", list.action("DELETE", `blocked/${encodeURIComponent(to)}`))),
  });

  return ({ blocked }) => {
    byId("blocked-addresses").hidden = blocked === 0;
    list.refresh(blocked > 0);
  };
}

function recurringCard() {
  const GONE = { status: 409, text: "That notification has already ended or been cancelled." };
  const mayWrite = "mayWrite" in document.querySelector("main").dataset;
  const list = liveList("recurring", {
    path: "recurring",
    key: notification => notification.id,
    row: ({ id, to, subject, repeat, zone, next }) => element("tr", {},
      cell(to, subject),
      cell(repeat, `${zone}, next ${formatTime(next)}`),
      mayWrite && buttonCell("Cancel", list.action("DELETE", `notifications/${id}`, GONE))),
  });

  return ({ has_recurring }) => {
    byId("repeated").hidden = !has_recurring;
    list.refresh(has_recurring);
  };
}

function showFigures(state) {
  for (const figure of document.querySelectorAll(".figures dd")) setText(figure, formatCount(state[figure.id]));
  for (const id of ["dead", "blocked"]) byId(id).className = state[id] ? "bad" : "";

  byId("recording").hidden = !state.channels.every(counts => counts.recorded || !counts.has_provider);
  state.channels.forEach(showChannel);
}

function showChannel(counts) {
  const card = channelCard(counts.channel);
  card.querySelector(".unused").hidden = counts.has_provider;
  card.querySelector(".used").hidden = !counts.has_provider;
  card.querySelector("h2 small").hidden = !counts.recorded;

  const longest = Math.max(...counts.queued, 100);
  card.querySelectorAll(".lane").forEach((lane, priority) => {
    lane.querySelector("i").style.width = `${100 * counts.queued[priority] / longest}%`;
    setText(lane.querySelector("b"), formatCount(counts.queued[priority]));
  });

  for (const figure of card.querySelectorAll("dd")) setText(figure, formatCount(counts[figure.dataset.member]));
  setText(card.querySelector("[data-member=sent]").previousSibling, counts.recorded ? "recorded" : "sent");
}

function showRecent({ recent }) {
  const CLASSES = { "sent": "good", "given up": "bad", "not sent, address blocked": "bad" };

  byId("recent").hidden = !recent.length;
  byId("no-recent").hidden = recent.length > 0;
  updateRows(byId("recent").tBodies[0], recent.slice(0, 10), event => `${event.id}.${event.channel}.${event.at}`,
    ({ at, to, outcome, channel, priority }) => element("tr", {},
      cell(new Date(at).toLocaleTimeString("en-GB")),
      cell(to),
      cell(outcome, `${channelLabel(channel)}, ${priority}`, CLASSES[outcome])));
}

async function sendTest(form) {
  // The response waits for the provider, whose timeout may be longer than that of other requests.
  const timeout = 15 * 60_000;
  const { channel } = form.closest("section").dataset;
  const json = { [channel === "push" ? "to" : "address"]: form.elements.to.value };

  showStatus(form, "Sending ..");
  const { outcome, reason } = await requestJson("POST", `channels/${channel}/test`, { json, timeout });
  if (reason) throw new Error(`${outcome}: ${reason}`);
  return outcome;
}

async function sendNotification({ key }) {
  const fields = new FormData(byId("send"));
  const { to, priority, subject, text, repeat } = Object.fromEntries(fields);
  const json = { to, priority, subject, text, repeat: repeat || undefined, channels: fields.getAll("channel") };

  const response = await requestJson("POST", "notifications", { json, key });
  const receipts = response.notifications ?? [{ to, ...response }];
  const accepted = `Accepted as ${receipts.map(receipt => receipt.id).join(", ")}.`;
  return [accepted, ...receipts.flatMap(receiptWarnings)].join(" ");
}

function receiptWarnings({ to, blocked = [], opted_out = [], unreachable }) {
  const notSent = reason => channel => `Not sent to ${to} by ${channelLabel(channel)}: ${reason}.`;
  const warnings = [...blocked.map(notSent("the address is blocked")), ...opted_out.map(notSent("the recipient has opted out"))];
  return unreachable && !blocked.length ? [...warnings, `${to} has no address for it yet.`] : warnings;
}

async function saveRecipient() {
  const { name, ...typed } = Object.fromEntries(new FormData(byId("person")));
  const json = Object.fromEntries(Object.entries(typed).filter(([, value]) => value.trim()));
  const { name: saved, reach, warnings = [] } = await requestJson("PATCH", `people/${encodeURIComponent(name)}`, { json });

  // Otherwise the next recipient would get this one's addresses and time zone.
  byId("person").reset();
  const details = [reach.email, reach.phone, reach.push && "push", reach.zone].filter(Boolean).join(", ");
  return [`${saved}: ${details}`, ...warnings].join(". ");
}

for (const form of document.querySelectorAll("form.test")) onSubmit(form, () => sendTest(form));
if (byId("send")) {
  onSubmit(byId("send"), sendNotification);
  onSubmit(byId("person"), saveRecipient);
  byId("zones").append(...Intl.supportedValuesOf("timeZone").map(zone => element("option", {}, zone)));
}

const cards = [recurringCard()];
if (byId("dead-letters")) cards.push(deadLettersCard(), blockedCard());

let isMouse = false;
let touchedAt = 0;
addEventListener("pointerover", event => isMouse = event.pointerType === "mouse");
addEventListener("pointerdown", event => touchedAt = event.pointerType === "mouse" ? 0 : Date.now());

// Whether the viewer may be about to press the button of a row. A finger cannot be seen before it taps, but it has
// usually scrolled to the row shortly before.
function isAimingAtRow() {
  const MAX_AIM_MS = 15_000;
  const isInWindow = ({ top, bottom }) => bottom > 0 && top < innerHeight;

  if (Date.now() - touchedAt < MAX_AIM_MS) {
    return [...document.querySelectorAll(".list td button")].some(button => isInWindow(button.getBoundingClientRect()));
  }
  // On a touch screen, `:hover` stays where the last tap was.
  return isMouse && document.querySelector(".list tr:hover button") !== null;
}

function showState(state) {
  showFigures(state);
  showRecent(state);
  // All cards wait, since one that grows moves the rows of those below it.
  if (!isAimingAtRow()) cards.forEach(show => show(state));
}

follow("events", { state: state => unlessPressed(cards, () => showState(state)) });
