// The lab's page. Every panel is a function of the run and the moment that is shown.

import { badge, card, html, stat, svg, update } from "../dom.js";
import { duration, number, plural } from "../format.js";
import { problems } from "./health.js";
import { Inspector } from "./inspector.js";
import { logs } from "./logs.js";
import { MESSAGE_LEGEND, messagesInFlight, network, viewBox } from "./network.js";
import { Timeline } from "./timeline.js";
import { Tour } from "./tour.js";

const LATENCY_SECONDS = 10;
/** Age from which the result of an audit is shown as old. */
const AUDIT_SECONDS = 5;
const reducedMotion = matchMedia("(prefers-reduced-motion)");

/** Build the lab's page. `controls` is null in an exported run. */
export function labPage({ signal }, run, controls) {
  const tour = new Tour(run, controls);
  const timeline = new Timeline(run, Boolean(controls));
  const inspector = new Inspector(run, !controls);
  const panels = new Map();

  /** Return an element whose content is redrawn continuously. */
  function panel(element, content) {
    panels.set(element, content);
    return element;
  }

  const messages = svg("g.messages", { "aria-hidden": true });
  const picture = svg("svg", { role: "group", "aria-label": "Network" });
  picture.append(
    panel(svg("g"), () => network(run, controls)),
    messages,
  );
  const cluster = card(
    "Cluster",
    [
      panel(html("span.status", { role: "status" }), () => status(run)),
      panel(html("div.row"), () => controls?.tools(inspector)),
    ],
    html(
      "div.cluster",
      panel(html("section.checks", { "aria-label": "What clients see" }), () => checks(run)),
      html("div.network", picture, MESSAGE_LEGEND),
      panel(html("div.side"), () => (inspector.open ? inspector.draw() : html("div.controls", controls.buttons()))),
    ),
    panel(html("div.row.faults", { role: "group", "aria-label": "Faults" }), () => faults(run, controls)),
  );
  const logsPanel = panel(html("div.logs"), () => logs(run, logsPanel.clientWidth - 2));
  const element = html(
    "div.lab",
    panel(html("div.tour"), () => tour.draw()),
    cluster,
    logsPanel,
    timeline.element,
  );

  function draw() {
    run.stale = Boolean(element.closest(".stale"));
    picture.setAttribute("viewBox", viewBox(run.members));
    timeline.draw();
    for (const [parent, content] of panels) update(parent, content());
  }

  // The next click must find the buttons as this one has left them.
  element.addEventListener("click", () => {
    if (!lastFrame) return;
    run.advance(0);
    draw();
  });
  element.addEventListener("keydown", ignoreHeldKey, { capture: true });

  let [lastFrame, lastDrawn] = [0, -Infinity];
  function frame(now) {
    if (signal.aborted) return;
    requestAnimationFrame(frame);
    if (!run.tracks.cluster || !run.tracks.traffic) return;
    run.advance((now - lastFrame) / 1000);
    lastFrame = now;
    // Only messages move fast enough to need every frame.
    const due = now - lastDrawn > (reducedMotion.matches ? 400 : 60);
    if (due || !reducedMotion.matches) update(messages, messagesInFlight(run, inspector));
    if (!due) return;
    lastDrawn = now;
    draw();
  }
  requestAnimationFrame(frame);
  return element;
}

/** A key that is held down would click its button again and again. */
function ignoreHeldKey(event) {
  if (!event.repeat || !["Enter", " "].includes(event.key)) return;
  event.preventDefault();
  event.stopPropagation();
}

function status(run) {
  if (run.stale) return badge("Unknown");
  const leaders = run.members.filter(({ role }) => role === "leader");
  const text = leaders.map(({ name, term }) => `${name} leads term ${term}`).join(", ");
  return [
    badge(text || "No leader", leaders.length === 1 ? "good" : "warn"),
    " ",
    !run.live && badge("Replay", "info"),
  ];
}

function faults(run, controls) {
  // Faults that the user may not end are badges, because disabled buttons are too pale to read.
  const endable = controls && run.live && !controls.playing;
  const label = (fault) => (endable ? controls.faultButton(fault) : badge(fault.label, "bad"));
  const caused = run.faults.map(label);
  const found = problems(run).map((text) => badge(text, "warn"));
  if (caused.length + found.length > 0) return [caused, found];
  if (run.stale) return null;
  const slowed = `Links are slowed to ${duration(run.state("cluster").latency)}, so that you can see the messages.`;
  return html("small", `No faults. ${slowed}`, endable && " Click a link to break it.");
}

function checks(run) {
  const { operations = 0, writes = 0, lost, audited, violation, undecided } = run.state("checks") ?? {};
  const recent = run.between("operation", run.time - LATENCY_SECONDS, run.time);
  const latency = (label, wanted) => {
    const succeeded = recent.filter(({ kind, outcome }) => kind === wanted && outcome === "ok");
    const seconds = succeeded.map(({ began, time }) => time - began).sort((a, b) => a - b);
    return stat(label, duration(seconds[seconds.length >> 1]), `slowest ${duration(seconds.at(-1))}`);
  };
  const check = (label, value, note, tone) => (run.stale ? stat(label, "Unknown") : stat(label, value, note, tone));
  let [verdict, tone] = undecided || !operations ? ["Unknown", ""] : ["Yes", "good"];
  if (violation) [verdict, tone] = ["No", "bad"];
  const age = run.time - audited;
  const old = writes > 0 && age > AUDIT_SECONDS;
  const checked = `of ${number(writes)}${old ? `, ${number(age)} s ago` : ""}`;
  return [
    check("Linearizable", verdict, violation || plural(operations, "operation"), tone),
    check("Lost writes", number(lost), checked, lost ? "bad" : writes && !old ? "good" : ""),
    latency("Median write", "put"),
    latency("Median read", "get"),
  ];
}
