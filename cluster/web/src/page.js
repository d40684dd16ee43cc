// Keeps a page up to date while it is open.
//
// The script listens to the master's event stream. After an event, it fetches the page again and
// replaces each element marked `data-live` with its new version, so all HTML is rendered on the
// master. Events can be missed, so it also refreshes at a fixed interval.
//
// It also lets the user read and zoom graphs, and keeps the check boxes of a list consistent.
//
// The events page and a job's live output are exceptions, which the script fills itself. It only
// ever inserts text. The pages' policy (`require-trusted-types-for`) forbids inserting markup.
"use strict";

(() => {
  // The page is refreshed at this interval even if there are no events.
  const REFRESH_INTERVAL_MS = 15000;
  // The shortest time between the starts of two refreshes.
  const REFRESH_GAP_MIN_MS = 1000;
  // A master that takes longer than this to answer counts as unreachable.
  const REQUEST_TIMEOUT_MS = 8000;
  // A shorter drag over a graph is a click, and does not zoom.
  const DRAG_PIXELS_MIN = 8;
  // The same for a finger, which slips further during a tap.
  const TOUCH_DRAG_PIXELS_MIN = 24;
  // The most events that the events page keeps.
  const ROWS_MAX = 200;
  // The most characters that are shown of an event's data.
  const DATA_CHARS_MAX = 2000;
  // The most characters that are kept of a job's live output.
  const OUTPUT_CHARS_MAX = 200000;
  // Control characters, direction marks and zero-width characters. See `Document` in html.rs.
  const HIDDEN_CHARACTERS =
    /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]/g;

  const streamUrl = document.body.dataset.stream;
  document.documentElement.classList.add("scripts");

  // ---- Graphs ----

  // Shows the values at `index` in the legend of `figure`, or the newest ones if `index` is null.
  const showValues = (figure, index) => {
    const count = Number(figure.dataset.count);
    const cursor = figure.querySelector(".cursor");
    const readout = figure.querySelector(".readout");
    const isActive = index !== null;
    figure.classList.toggle("reading", isActive);
    figure.dataset.index = isActive ? index : "";

    for (const value of figure.querySelectorAll("[data-values]")) {
      const text = isActive ? value.dataset.values.split("|")[index] : value.dataset.newest;
      value.textContent = text || "–";
    }
    if (!isActive) {
      readout.textContent = "";
      return;
    }

    const share = count > 1 ? index / (count - 1) : 1;
    cursor.setAttribute("x1", 100 * share + "%");
    cursor.setAttribute("x2", 100 * share + "%");

    const time = new Date(Number(figure.dataset.start) + index * Number(figure.dataset.step));
    const reach = Math.max(0.015, 0.5 / count);
    const marks = Array.from(figure.querySelectorAll(".mark"))
      .filter((mark) => Math.abs(parseFloat(mark.getAttribute("x1")) / 100 - share) <= reach)
      .map((mark) => mark.textContent);
    const timeText = time.toISOString().slice(0, 19).replace("T", " ") + " UTC";
    readout.textContent = [...marks.slice(-3), timeText].join("\n");
  };

  // The listeners are on the document, because a refresh replaces the graphs.
  const onPlot = (type, handle) =>
    document.addEventListener(type, (event) => {
      const plot = event.target.closest?.(".plot");
      if (plot) handle(plot.closest("figure"), plot, event);
    });

  // Returns how far across `plot` the position `x` of the window is, from 0 to 1.
  const shareAt = (plot, x) => {
    const box = plot.getBoundingClientRect();
    return Math.min(1, Math.max(0, (x - box.left) / box.width));
  };

  const followPointer = (figure, plot, event) => {
    const share = shareAt(plot, event.clientX);
    showValues(figure, Math.round(share * (Number(figure.dataset.count) - 1)));
  };
  onPlot("pointerdown", followPointer);
  onPlot("pointermove", followPointer);

  // A finger leaves the graph as soon as it is lifted, so its values stay until the focus moves.
  onPlot("pointerout", (figure, plot, event) => {
    if (event.pointerType !== "touch" && !plot.contains(event.relatedTarget)) {
      showValues(figure, null);
    }
  });
  onPlot("focusout", (figure) => showValues(figure, null));
  // A finger that scrolls the page gives the graph no focus, so nothing else would end the reading.
  onPlot("pointercancel", (figure) => showValues(figure, null));

  onPlot("keydown", (figure, plot, event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!step) return;
    event.preventDefault();

    const last = Number(figure.dataset.count) - 1;
    const index = figure.dataset.index ? Number(figure.dataset.index) + step : last;
    showValues(figure, Math.min(last, Math.max(0, index)));
  });

  // ---- Zooming into a graph ----

  // The graph over which the pointer is being dragged and where that began, or null.
  let drag = null;

  // Returns the shares of the graph between which the drag runs, in ascending order.
  const draggedShares = (event) =>
    [drag.startX, event.clientX].map((x) => shareAt(drag.plot, x)).sort((a, b) => a - b);

  const endDrag = () => {
    if (!drag) return;
    drag.figure.classList.remove("zooming");
    drag.plot.querySelector(".zoom").setAttribute("width", "0");
    drag = null;
  };

  // A second finger ends the drag. So does scrolling, for which the browser cancels the pointer.
  onPlot("pointerdown", (figure, plot, event) => {
    endDrag();
    if (!event.isPrimary || event.button !== 0) return;
    drag = { figure, plot, pointerId: event.pointerId, startX: event.clientX };
    figure.classList.add("zooming");
  });

  document.addEventListener("pointermove", (event) => {
    if (drag?.pointerId !== event.pointerId) return;
    const [first, last] = draggedShares(event);
    const area = drag.plot.querySelector(".zoom");
    area.setAttribute("x", 100 * first + "%");
    area.setAttribute("width", 100 * (last - first) + "%");
  });

  // The master draws the new period. It is in the address, so the browser's Back undoes the zoom.
  document.addEventListener("pointerup", (event) => {
    if (drag?.pointerId !== event.pointerId) return;
    const [first, last] = draggedShares(event);
    const pixels = (last - first) * drag.plot.getBoundingClientRect().width;
    const { start, step, count } = drag.figure.dataset;
    endDrag();
    if (pixels < (event.pointerType === "touch" ? TOUCH_DRAG_PIXELS_MIN : DRAG_PIXELS_MIN)) return;

    const timeAt = (share) => {
      const time = new Date(Number(start) + share * (Number(count) - 1) * Number(step));
      return time.toISOString().slice(0, 19) + "Z";
    };
    const url = new URL(window.location.href);
    url.searchParams.delete("last");
    url.searchParams.set("from", timeAt(first));
    url.searchParams.set("until", timeAt(last));
    window.location.assign(url);
  });

  document.addEventListener("pointercancel", endDrag);
  document.addEventListener("keydown", (event) => {
    if (event.key === "Escape") endDrag();
  });

  // ---- Selecting minions ----

  // Makes the check boxes of `form` agree after a change of the box `changed`, and counts the
  // selected minions. Without the script, a box for many minions simply adds them to the selection.
  const updateSelection = (form, changed) => {
    const rows = Array.from(form.querySelectorAll("tbody input[name=minion]"));
    const wholePage = form.querySelector("#whole-page");
    const wholeList = form.querySelector("#whole-list");

    if (changed === wholePage || (wholeList && changed === wholeList && changed.checked)) {
      for (const row of rows) row.checked = changed.checked;
    }

    const ticked = rows.filter((row) => row.checked).length;
    wholePage.checked = ticked === rows.length;
    wholePage.indeterminate = ticked > 0 && !wholePage.checked;
    if (wholeList && !wholePage.checked) wholeList.checked = false;

    const count = wholeList?.checked ? wholeList.value : ticked;
    form.querySelector(".selected").textContent = count + " selected:";
  };

  document.addEventListener("change", (event) => {
    const form = event.target.closest(".selection");
    if (form) updateSelection(form, event.target);
  });

  // The user may have ticked boxes before this script was loaded.
  window.addEventListener("pageshow", () => {
    const form = document.querySelector(".selection");
    if (form?.querySelector(":checked")) updateSelection(form, null);
  });

  if (!streamUrl) return;

  // The body of the events table. It is null on all other pages.
  const eventRows = document.getElementById("events");
  const unreachableAlert = document.getElementById("silent");
  const statusLine = document.getElementById("live");

  // ---- Status ----

  let lastContact = Date.now();

  const formatTime = (time) => new Date(time).toLocaleTimeString([], { hour12: false });

  const setStatus = (text) => {
    if (statusLine && statusLine.textContent !== text) statusLine.textContent = text;
  };

  // Hides or shows the alert that the master does not answer. The alert links to the other masters.
  const setReachable = (isReachable) => {
    if (isReachable) {
      lastContact = Date.now();
      unreachableAlert.hidden = true;
      return;
    }
    if (!unreachableAlert.hidden) return;

    const since = formatTime(lastContact);
    const text =
      "This master has not responded since " + since + ". The data shown may be out of date. ";
    unreachableAlert.replaceChildren(document.createTextNode(text));

    const otherMasters = document.getElementById("others");
    if (otherMasters) {
      unreachableAlert.append(...Array.from(otherMasters.cloneNode(true).childNodes));
    }
    unreachableAlert.hidden = false;
  };

  // ---- Refreshing the page ----

  let isRefreshing = false;
  let needsRefresh = false;
  let lastRefreshStart = 0;
  let lastRefreshMs = 0;
  let refreshTimer = null;

  // Returns whether the user is typing in `section`, has ticked a checkbox or is reading a graph.
  const isBeingEdited = (section) => {
    const focused = document.activeElement;
    const isTyping =
      focused &&
      section.contains(focused) &&
      focused.matches("input:not([type=checkbox]), select, textarea");
    const inUse = "input[type=checkbox]:checked, .reading, .zooming";
    return isTyping || section.querySelector(inUse) !== null;
  };

  // Opens the folds of `replacement` that the user has opened in `section`. A fold is recognised by
  // its key, or else by its position.
  const keepFoldsOpen = (section, replacement) => {
    const keyOf = (fold, index) => fold.dataset.key || index;
    const openKeys = new Set();
    section.querySelectorAll("details").forEach((fold, index) => {
      if (fold.open) openKeys.add(keyOf(fold, index));
    });
    replacement.querySelectorAll("details").forEach((fold, index) => {
      if (openKeys.has(keyOf(fold, index))) fold.open = true;
    });
  };

  // Replaces `section` with `replacement`, and keeps the scroll positions and the keyboard focus.
  const replaceSection = (section, replacement) => {
    const focused = section.contains(document.activeElement) ? document.activeElement : null;
    const previous = focused && {
      id: focused.id,
      href: focused.getAttribute("href"),
      text: focused.textContent,
    };
    const scrollBoxes = section.querySelectorAll(".scroll");
    const scrollPositions = Array.from(scrollBoxes, (box) => box.scrollLeft);

    section.replaceWith(replacement);
    replacement.querySelectorAll(".scroll").forEach((box, index) => {
      box.scrollLeft = scrollPositions[index] || 0;
    });

    if (!previous) return;
    const hadFocus = (element) =>
      previous.id
        ? element.id === previous.id
        : element.getAttribute("href") === previous.href && element.textContent === previous.text;
    const focusable = replacement.querySelectorAll("a, button, input, summary, [tabindex]");
    const target = Array.from(focusable).find(hadFocus);
    if (target) target.focus({ preventScroll: true });
  };

  // Takes over the live sections of `newPage` that have changed, unless the user is editing them.
  const updateSections = (newPage) => {
    for (const section of document.querySelectorAll("[data-live]")) {
      const replacement = section.id && newPage.getElementById(section.id);
      if (!replacement || isBeingEdited(section)) continue;

      keepFoldsOpen(section, replacement);
      if (section.isEqualNode(replacement)) continue;
      replaceSection(section, document.adoptNode(replacement));
    }
  };

  // Fetches the page again. A document that XMLHttpRequest has parsed runs no scripts.
  const refresh = () => {
    isRefreshing = true;
    needsRefresh = false;
    lastRefreshStart = Date.now();

    const request = new XMLHttpRequest();
    request.open("GET", window.location.href);
    request.responseType = "document";
    request.timeout = REQUEST_TIMEOUT_MS;
    request.onloadend = () => {
      isRefreshing = false;
      lastRefreshMs = Date.now() - lastRefreshStart;
      setReachable(request.status !== 0);

      // A redirect to the sign-in page means that the session has ended.
      if (request.responseURL && new URL(request.responseURL).pathname === "/ui/login") {
        window.location.reload();
        return;
      }

      const newPage = request.responseXML;
      if (request.status === 200 && newPage) updateSections(newPage);
      if (needsRefresh) scheduleRefresh();
    };
    request.send();
  };

  // Schedules a refresh. It is put off while the page is hidden or another refresh is pending.
  const scheduleRefresh = () => {
    needsRefresh = true;
    if (isRefreshing || refreshTimer !== null || document.hidden) return;

    // Keep the master from spending more than a tenth of its time on this page.
    const gapMs = Math.max(REFRESH_GAP_MIN_MS, 10 * lastRefreshMs);
    const delayMs = gapMs - (Date.now() - lastRefreshStart);
    refreshTimer = window.setTimeout(() => {
      refreshTimer = null;
      refresh();
    }, Math.max(0, delayMs));
  };

  // ---- The events page ----

  const queuedEvents = [];
  let isPaused = false;
  let isDrawScheduled = false;

  // Replaces hidden characters with their code points, such as [U+202E].
  const revealHidden = (text) =>
    text.replace(HIDDEN_CHARACTERS, (character) => {
      const hex = character.codePointAt(0).toString(16).toUpperCase();
      return "[U+" + hex.padStart(4, "0") + "]";
    });

  const textElement = (tagName, text) => {
    const element = document.createElement(tagName);
    element.textContent = revealHidden(text);
    return element;
  };

  const eventRow = (event) => {
    // An event's time is in microseconds. Only the time of day is shown.
    const time = textElement("td", new Date(event.time / 1000).toISOString().slice(11, 23));

    const tag = textElement("th", event.tag);
    tag.scope = "row";

    const data = document.createElement("td");
    data.append(textElement("code", JSON.stringify(event.data).slice(0, DATA_CHARS_MAX)));

    // An event from the log has a page that shows how the reactor handled it.
    if (event.log_index > 0 && event.tag !== "salt/gap") {
      const link = document.createElement("a");
      link.href = "/ui/events/" + Number(event.log_index) + "." + Number(event.position);
      link.append(...Array.from(tag.childNodes));
      tag.append(link);
    }

    const row = document.createElement("tr");
    row.append(time, tag, data);
    return row;
  };

  // Moves the queued events that match the filter into the table, unless the user has paused it.
  const drawEvents = () => {
    isDrawScheduled = false;
    if (isPaused) return;

    const filter = document.getElementById("tag").value;
    for (const event of queuedEvents.splice(0)) {
      if (filter && !event.tag.includes(filter)) continue;
      eventRows.prepend(eventRow(event));
    }
    while (eventRows.rows.length > ROWS_MAX) eventRows.deleteRow(-1);
  };

  // Queues an event. Events are drawn in batches, so that a burst does not stall the browser.
  const queueEvent = (event) => {
    queuedEvents.push(event);
    if (queuedEvents.length > ROWS_MAX) queuedEvents.shift();

    if (!isDrawScheduled) {
      isDrawScheduled = true;
      window.setTimeout(drawEvents, 200);
    }
  };

  if (eventRows) {
    const pauseButton = document.getElementById("pause");
    pauseButton.addEventListener("click", () => {
      isPaused = !isPaused;
      pauseButton.setAttribute("aria-pressed", String(isPaused));
      pauseButton.textContent = isPaused ? "Resume" : "Pause";
      if (!isPaused) drawEvents();
    });
  }

  // ---- A job's live output ----

  // Fills `box` with the job's output, in the format of `saltern run --follow`.
  const followOutput = (box) => {
    const markers = { stdout: "|", stderr: "!", state: "*" };
    // The offset up to which each minion's output is shown. A new stream starts from the beginning.
    const offsets = new Map();
    let text = "";
    let drawTimer = null;

    const draw = () => {
      drawTimer = null;
      const isAtEnd = box.scrollTop + box.clientHeight >= box.scrollHeight - 4;
      box.textContent = text;
      if (isAtEnd) box.scrollTop = box.scrollHeight;
    };

    const append = (minion, marker, lines) => {
      for (const line of lines) text += revealHidden(minion + " " + marker + " " + line) + "\n";
      if (text.length > OUTPUT_CHARS_MAX) {
        text = text.slice(text.indexOf("\n", text.length - OUTPUT_CHARS_MAX / 2) + 1);
      }
      if (drawTimer === null) drawTimer = window.setTimeout(draw, 200);
    };

    // Records that `minion` has reached `end`, and returns how many bytes of that are new.
    const advance = (minion, end) => {
      const shown = offsets.get(minion) || 0;
      offsets.set(minion, Math.max(shown, end));
      return end - shown;
    };

    const output = new EventSource(box.dataset.stream);
    const listen = (type, handle) =>
      output.addEventListener(type, (message) => handle(JSON.parse(message.data)));

    listen("output", ({ minion, offset, source, text: lines }) => {
      if (advance(minion, offset + new TextEncoder().encode(lines).length) <= 0) return;
      append(minion, markers[source], lines.replace(/\r?\n$/, "").split(/\r\n|\r|\n/));
    });
    listen("dropped", ({ minion, offset, bytes }) => {
      const missing = advance(minion, offset + bytes);
      if (missing > 0) append(minion, "~", [missing + " bytes of output dropped"]);
    });
    listen("end", ({ minion, complete }) => {
      if (!complete) append(minion, "~", ["the rest of the output is not available"]);
    });
    listen("done", () => output.close());
  };

  const outputBox = document.getElementById("output");
  if (outputBox) followOutput(outputBox);

  // ---- The event stream ----

  const source = new EventSource(streamUrl);

  source.addEventListener("open", () => {
    setReachable(true);
    setStatus(eventRows ? "Waiting for events." : "This page updates automatically.");
    // Catch up on what happened before the stream was open.
    if (!eventRows) scheduleRefresh();
  });

  source.addEventListener("error", () => {
    if (source.readyState === EventSource.CLOSED) {
      setStatus("Live updates have stopped. Reload the page to restart them.");
    }
    if (!eventRows) scheduleRefresh();
  });

  for (const type of ["event", "return", "missing", "batch"]) {
    source.addEventListener(type, (message) => {
      lastContact = Date.now();
      if (eventRows) queueEvent(JSON.parse(message.data));
      else scheduleRefresh();
    });
  }

  source.addEventListener("done", () => {
    source.close();
    setStatus("The job is done.");
    scheduleRefresh();
  });

  window.setInterval(() => {
    if (!eventRows) scheduleRefresh();
  }, REFRESH_INTERVAL_MS);

  document.addEventListener("visibilitychange", () => {
    if (!document.hidden && !eventRows) scheduleRefresh();
  });
})();
