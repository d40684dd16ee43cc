// Keeps a page true while it is looked at: listens to this master's stream, asks for the page again and puts in what has changed.
//
// There is one way in which a thing looks, the one in which the master writes it: sections marked `data-live` are replaced by what
// the same address says now. Only the page of events adds rows of its own, as text. Nothing here makes markup of text: the pages'
// policy (`require-trusted-types-for`) would not let it. A trigger is a hint, the tick is what makes it true.
"use strict";

(() => {
  const TICK_MS = 15000; // asked for at least so often, whatever the stream says
  const PAUSE_MS = 1000; // and at most so often
  const PATIENCE_MS = 8000; // a master that takes longer counts as silent
  const ROWS_MAX = 200;
  const LETTERS_MAX = 2000;
  // Controls, marks of direction and what has no width: the same as on the pages themselves.
  const HIDDEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]/g;

  const stream = document.body.dataset.stream;
  document.documentElement.classList.add("scripts");
  if (!stream) return;

  const rows = document.getElementById("events");
  const silent = document.getElementById("silent");
  const status = document.getElementById("live");
  let asking = false;
  let wanted = false;
  let lastBegun = 0;
  let lastTook = 0;
  let lastHeard = Date.now();
  let waiting = null;

  const clock = (at) => new Date(at).toLocaleTimeString([], { hour12: false });

  // Invisible characters are shown as code points.
  const plain = (text) =>
    text.replace(HIDDEN, (letter) => "[U+" + letter.codePointAt(0).toString(16).toUpperCase().padStart(4, "0") + "]");

  const say = (text) => {
    if (status && status.textContent !== text) status.textContent = text;
  };

  const answered = (does) => {
    if (does) {
      lastHeard = Date.now();
      silent.hidden = true;
      return;
    }
    if (!silent.hidden) return;
    const text = "This master has not answered since " + clock(lastHeard) + ": what you see is from then. ";
    silent.replaceChildren(document.createTextNode(text));
    const others = document.getElementById("others");
    if (others) silent.append(...Array.from(others.cloneNode(true).childNodes));
    silent.hidden = false;
  };

  // Whether the user is in the middle of choosing or typing there.
  const isHeld = (section) => {
    const active = document.activeElement;
    const types = active && section.contains(active) && active.matches("input:not([type=checkbox]), select, textarea");
    return types || section.querySelector("input[type=checkbox]:checked") !== null;
  };

  const replace = (section, newer) => {
    const active = section.contains(document.activeElement) ? document.activeElement : null;
    const mark = active && { id: active.id, href: active.getAttribute("href"), text: active.textContent };
    const scrolled = Array.from(section.querySelectorAll(".scroll"), (box) => box.scrollLeft);
    section.replaceWith(newer);
    newer.querySelectorAll(".scroll").forEach((box, at) => (box.scrollLeft = scrolled[at] || 0));
    if (!mark) return;
    const same = (item) =>
      mark.id ? item.id === mark.id : item.getAttribute("href") === mark.href && item.textContent === mark.text;
    const again = Array.from(newer.querySelectorAll("a, button, input, [tabindex]")).find(same);
    if (again) again.focus({ preventScroll: true });
  };

  const show = (newer) => {
    for (const section of document.querySelectorAll("[data-live]")) {
      const found = section.id && newer.getElementById(section.id);
      if (!found || section.isEqualNode(found) || isHeld(section)) continue;
      replace(section, document.adoptNode(found));
    }
  };

  // A document that is asked for this way runs no scripts.
  const ask = () => {
    asking = true;
    wanted = false;
    lastBegun = Date.now();
    const request = new XMLHttpRequest();
    request.open("GET", window.location.href);
    request.responseType = "document";
    request.timeout = PATIENCE_MS;
    request.onloadend = () => {
      asking = false;
      lastTook = Date.now() - lastBegun;
      const newer = request.responseXML;
      answered(request.status !== 0);
      if (request.responseURL && new URL(request.responseURL).pathname === "/ui/login") {
        window.location.reload();
        return;
      }
      if (request.status === 200 && newer) show(newer);
      if (wanted) soon();
    };
    request.send();
  };

  // Not while the page is hidden, not while an answer is under way, and not so often that asking is all that a master does.
  const soon = () => {
    wanted = true;
    if (asking || waiting !== null || document.hidden) return;
    const pause = Math.max(PAUSE_MS, 10 * lastTook) - (Date.now() - lastBegun);
    waiting = window.setTimeout(() => {
      waiting = null;
      ask();
    }, Math.max(0, pause));
  };

  // ---- the page of events ----

  const queue = [];
  let paused = false;
  let drawing = false;

  const cell = (name, text) => {
    const made = document.createElement(name);
    made.textContent = plain(text);
    return made;
  };

  const draw = () => {
    drawing = false;
    if (paused) return;
    const filter = document.getElementById("tag").value;
    for (const event of queue.splice(0)) {
      if (filter && !event.tag.includes(filter)) continue;
      const row = document.createElement("tr");
      const name = cell("th", event.tag);
      name.scope = "row";
      const data = document.createElement("td");
      data.append(cell("code", JSON.stringify(event.data).slice(0, LETTERS_MAX)));
      row.append(cell("td", new Date(event.time / 1000).toISOString().slice(11, 23)), name, data);
      rows.prepend(row);
    }
    while (rows.rows.length > ROWS_MAX) rows.deleteRow(-1);
  };

  const add = (event) => {
    queue.push(event);
    if (queue.length > ROWS_MAX) queue.shift();
    if (!drawing) {
      drawing = true;
      window.setTimeout(draw, 200);
    }
  };

  if (rows) {
    const button = document.getElementById("pause");
    button.addEventListener("click", () => {
      paused = !paused;
      button.setAttribute("aria-pressed", String(paused));
      button.textContent = paused ? "Go on" : "Pause";
      if (!paused) draw();
    });
  }

  // ---- the stream ----

  const source = new EventSource(stream);
  source.addEventListener("open", () => {
    answered(true);
    say(rows ? "Listening." : "This page updates itself.");
    // Catch up on what happened before the stream was open.
    if (!rows) soon();
  });
  source.addEventListener("error", () => {
    if (source.readyState === EventSource.CLOSED) say("This page no longer updates at once; it is asked for again now and then.");
    if (!rows) soon();
  });
  for (const name of ["event", "return", "missing", "batch"]) {
    source.addEventListener(name, (message) => {
      lastHeard = Date.now();
      if (rows) add(JSON.parse(message.data));
      else soon();
    });
  }
  source.addEventListener("done", () => {
    source.close();
    say("The job is done.");
    soon();
  });
  window.setInterval(() => {
    if (!rows) soon();
  }, TICK_MS);
  document.addEventListener("visibilitychange", () => {
    if (!document.hidden && !rows) soon();
  });
})();
