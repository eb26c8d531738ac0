// The server renders all content. This script only puts it into the page.
"use strict";

const main = document.querySelector("main");
const offline = document.querySelector("#offline");
const journal = document.querySelector("#journal");
const machine = journal.querySelector("select");
const lines = journal.querySelector("pre");

const maxLines = 1000;
const silenceTimeout = 15000; // in ms; the server sends an event every few seconds

let content, log, silence;

function followContent() {
  content = new EventSource(location.pathname);
  content.onmessage = (event) => {
    offline.hidden = true;
    clearTimeout(silence);
    silence = setTimeout(() => { offline.hidden = false; reconnect(); }, silenceTimeout);
    const next = main.cloneNode();
    next.innerHTML = event.data;
    if (event.data && !next.isEqualNode(main)) main.replaceChildren(...next.childNodes);
    followJournal();
  };
  content.onerror = () => { offline.hidden = false; };
}

// followJournal shows the journal on the selected machine. If the unit moves, it follows the unit.
function followJournal() {
  const options = [...main.querySelectorAll("[data-journal]")].map(
    ({dataset: d}) => new Option(d.name, d.journal, false, d.journal === machine.value));
  const ids = (list) => [...list].map((option) => option.value).join();
  if (ids(options) !== ids(machine.options)) machine.replaceChildren(...options);
  journal.hidden = options.length === 0;

  const path = `${location.pathname}/journal/${machine.value}`;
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

machine.onchange = followJournal;
document.onvisibilitychange = reconnect;
window.onhashchange = fillInCode;
reconnect();
fillInCode();
