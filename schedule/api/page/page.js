// The server renders all content. This script only puts it into the page.
"use strict";

const main = document.querySelector("main");
const offline = document.querySelector("#offline");
const journal = document.querySelector("#journal");
const machine = journal.querySelector("select");
const search = journal.querySelector("input");
const lines = journal.querySelector("pre");

const maxLines = 1000;
const silenceTimeout = 15000; // in ms; the server sends an event every few seconds
const retryDelay = 3000;

let content, log, silence, chosen, searched = ""; // the last two come from the user
let lastHeard = new Date();

function followContent() {
  content = new EventSource(location.pathname + location.search);
  reconnectAfter(silenceTimeout);
  content.onmessage = (event) => {
    offline.hidden = true;
    lastHeard = new Date();
    reconnectAfter(silenceTimeout);
    if (event.data) show(event.data);
    followJournal();
  };
  content.onerror = () => {
    showOffline();
    content.close();
    reconnectAfter(retryDelay);
  };
}

function reconnectAfter(delay) {
  clearTimeout(silence);
  silence = setTimeout(() => { showOffline(); reconnect(); }, delay);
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
  log.onopen = () => lines.replaceChildren(); // each connection begins with the past lines
  log.onmessage = (event) => {
    const atEnd = lines.scrollTop + lines.clientHeight >= lines.scrollHeight - 5;
    lines.append(event.data + "\n");
    if (lines.childNodes.length > maxLines) lines.firstChild.remove();
    if (atEnd) lines.scrollTop = lines.scrollHeight;
  };
}

// A hidden tab disconnects, because a browser opens only six connections to one server.
function reconnect() {
  content?.close();
  log?.close();
  clearTimeout(silence);
  if (!document.hidden && "live" in main.dataset) followContent();
}

// The code is in the fragment of a link, which the browser does not send to the server.
function fillInCode() {
  const input = document.querySelector("input[name=code]");
  if (input && location.hash) {
    input.value = location.hash.slice(1);
    history.replaceState(null, "", location.pathname);
  }
}

machine.onchange = () => { chosen = machine.value; followJournal(); };
search.onchange = () => { searched = search.value; followJournal(); };
document.onvisibilitychange = reconnect;
window.onhashchange = fillInCode;
reconnect();
fillInCode();
