// The server renders all content. This script only puts it into the page.
"use strict";

const main = document.querySelector("main");
const offline = document.querySelector("#offline");
const journal = document.querySelector("#journal");
const machine = journal.querySelector("select");
const search = journal.querySelector("input");
const lines = journal.querySelector("pre");
const note = journal.querySelector("p");

const maxLines = 1000;
const silenceTimeout = 15000; // in ms; the server sends an event every few seconds
const retryDelay = 3000;
const firstRetryDelay = 200;

let content, log, timer, chosen; // the last one comes from the user
let searched = search.value = new URLSearchParams(location.search).get("search") ?? "";
let lastHeard = new Date();

// The server ends the stream when a login ends. So only a stream that brings nothing shows that the machine is gone.
function followContent() {
  const query = new URLSearchParams(location.search);
  query.set("access", main.dataset.access);
  content = new EventSource(`${location.pathname}?${query}`);
  let hasHeard = false, shown = "";
  awaitEvent();
  content.onmessage = (event) => hear(event.data);
  content.addEventListener("patch", (event) => hear(applyPatch(shown, event.data)));
  const hear = (html) => {
    hasHeard = true;
    offline.hidden = true;
    lastHeard = new Date();
    awaitEvent();
    if (html) {
      shown = html;
      show(html);
    }
    followJournal();
  };
  content.onerror = () => {
    content.close();
    if (!hasHeard) showOffline();
    after(hasHeard ? firstRetryDelay : retryDelay, reconnect);
  };
  content.addEventListener("reload", () => {
    content.close();
    awaitEvent(); // in case the new page never arrives
    location.replace(location.pathname + location.search);
  });
}

// applyPatch returns the next content. patch.go describes the steps.
function applyPatch(last, steps) {
  const old = last.split("\n");
  return steps.split("\n").flatMap((step) => {
    if (step[0] === "+") return [step.slice(1)];
    const [first, count] = step.slice(1).split(" ").map(Number);
    return old.slice(first, first + count);
  }).join("\n");
}

function awaitEvent() {
  after(silenceTimeout, () => { showOffline(); reconnect(); });
}

function after(delay, action) {
  clearTimeout(timer);
  timer = setTimeout(action, delay);
}

function showOffline() {
  offline.querySelector("time").textContent = lastHeard.toLocaleString();
  offline.hidden = false;
}

// show replaces the content. The lists that the user has opened stay open, also in a card that moves.
function show(html) {
  const next = main.cloneNode();
  next.innerHTML = html;
  for (const details of next.querySelectorAll("details")) details.open = document.getElementById(details.id)?.open;
  const focused = document.activeElement;
  const scrolled = [...main.querySelectorAll("[open] > .scroll")].map((list) => [list.id, list.scrollTop]);
  update(main, next);
  for (const [id, top] of scrolled) document.getElementById(id)?.scrollTo({top});
  if (!focused.isConnected) document.getElementById(focused.id)?.focus({preventScroll: true});
}

// update changes only the nodes that differ, so that the focus and the selection stay.
function update(node, next) {
  if (node.isEqualNode(next) || node.id === "journal-place" && next.id === node.id) return;
  if (node.nodeType !== Node.ELEMENT_NODE || !node.cloneNode().isEqualNode(next.cloneNode())) {
    node.replaceWith(next);
    return;
  }
  const old = [...node.childNodes], wanted = [...next.childNodes];
  wanted.forEach((child, i) => old[i] ? update(old[i], child) : node.append(child));
  for (const child of old.slice(wanted.length)) child.remove();
}

// followJournal shows the journal on the selected machines. The server follows the units when they move.
function followJournal() {
  const place = main.querySelector("#journal-place");
  if (place && journal.parentNode !== place) place.append(journal);
  const options = [...main.querySelectorAll("[data-journal]")].map(
    ({dataset: d}) => new Option(d.name, d.journal, false, d.journal === chosen));
  const ids = (list) => [...list].map((option) => option.value + option.text).join();
  if (ids(options) !== ids(machine.options)) machine.replaceChildren(...options);
  journal.hidden = options.length === 0;

  const path = `${location.pathname}/journal/${machine.value}?${new URLSearchParams({search: searched})}`;
  if (log?.url.endsWith(path) && log.readyState !== EventSource.CLOSED) return;
  log?.close();
  lines.replaceChildren();
  if (journal.hidden) return;
  log = new EventSource(path);
  let count, pastLines; // the latter is unset until the server has read the past
  const describe = () => { note.textContent = describeJournal(count, pastLines); };
  log.onopen = () => { // each connection begins with the past lines
    lines.replaceChildren();
    count = 0;
    pastLines = undefined;
    describe();
  };
  log.onmessage = (event) => {
    appendLine(event.data);
    count++;
    describe();
  };
  log.addEventListener("notice", (event) => appendLine(event.data));
  log.addEventListener("read", (event) => {
    pastLines = Number(event.data);
    describe();
  });
  log.onerror = () => { note.textContent = "The journal has stopped. The page tries again."; };
  describe();
}

function appendLine(text) {
  const atEnd = lines.scrollTop + lines.clientHeight >= lines.scrollHeight - 5;
  lines.append(text + "\n");
  if (lines.childNodes.length > maxLines) lines.firstChild.remove();
  if (atEnd) lines.scrollTop = lines.scrollHeight;
}

// describeJournal says what the box of the journal has, and what it lacks.
function describeJournal(count, pastLines) {
  if (!pastLines) return searched ? "Searching…" : "Reading…";
  const number = (n) => n.toLocaleString("en");
  const parts = [];
  if (searched) {
    const matches = ["No line matches", "1 line matches"][count] ?? `${number(count)} lines match`;
    parts.push(`${matches} "${searched}" in the last ${number(pastLines)} lines of each unit, in upper or lower case.`);
  } else if (count === 0) {
    parts.push("The journal has no lines yet.");
  }
  if (count > maxLines) parts.push(`The page shows only the last ${number(maxLines)} of ${number(count)}. For all, use fleetctl journal.`);
  return parts.join(" ");
}

// A hidden tab disconnects, because a browser opens only six connections to one server.
function reconnect() {
  content?.close();
  log?.close();
  clearTimeout(timer);
  if (!document.hidden && main.dataset.access) followContent();
}

// The code is in the fragment of a link, which the browser does not send to the server. After a redirect to the
// form, the fragment is a place in the next page, and the login passes it on.
function fillInCode() {
  const input = document.querySelector("input[name=code]");
  if (input && location.search) {
    input.form.action = "/login" + location.hash;
  } else if (input && location.hash) {
    input.value = location.hash.slice(1);
    history.replaceState(null, "", location.pathname);
  }
}

// A code works once. A second request would cancel the first one, whose answer has the cookie.
function dropSecondLogin(event) {
  if (!event.target.elements.code) return;
  if (event.timeStamp < event.target.sentAt + 2000) event.preventDefault();
  else event.target.sentAt = event.timeStamp;
}

document.onsubmit = dropSecondLogin;
machine.onchange = () => { chosen = machine.value; followJournal(); };
search.onchange = () => { searched = search.value; followJournal(); };
search.oninput = () => { if (!search.value) search.onchange(); }; // Esc empties the field without a change event
document.onvisibilitychange = reconnect;
window.onhashchange = fillInCode;
reconnect();
fillInCode();
