// The members on a ring, the links between them, and the messages in flight.

import { html, svg } from "../dom.js";
import { family, faultsOfLink, reach } from "./run.js";

export const MESSAGE_LEGEND = html(
  "div.legend",
  ["heartbeat", "append", "vote", "snapshot"].map((name) => html("span", html(`i.${name}`), name)),
  html("span", html("i.heartbeat.hollow"), "reply"),
  html("span", html("i.bad.hollow"), "refusal"),
  html("span", html("i.dash.timer"), "election timer"),
);

const RADIUS = 46;
const DAMAGE_BADGE = { x: -35, y: 33, width: 70, height: 17, rx: 8 };
const TIMED_ROLES = ["follower", "pre-candidate", "candidate"];
const LANE_OFFSET = 4;
const MESSAGE_RADIUS = { heartbeat: 2.5, append: 3.5, vote: 5.5, snapshot: 9 };

/** Return the radii of the ring. It grows with the cluster, so that links stay long enough to click. */
const ring = ({ length }) => ({ x: 85 + 28 * length, y: 38 + 17 * length });

export function viewBox(members) {
  const [x, y] = Object.values(ring(members)).map((radius) => radius + RADIUS + 6);
  return `${-x} ${-y} ${2 * x} ${2 * y}`;
}

/** Return the centres by name, on a ring that is stretched to fill the picture. */
function positions(members) {
  const angles = members.map((_, index) => (2 * Math.PI * index) / members.length);
  const height = 1 - Math.min(...angles.map(Math.cos));
  const { x, y } = ring(members);
  const centre = (angle) => ({ x: x * Math.sin(angle), y: (2 * y * (1 - Math.cos(angle))) / height - y });
  return Object.fromEntries(members.map(({ name }, index) => [name, centre(angles[index])]));
}

/** Return the point at `share` of the way between the rims of two members. Each direction has its own lane. */
function along(from, to, share, offset = LANE_OFFSET) {
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  const [dx, dy] = [(to.x - from.x) / length, (to.y - from.y) / length];
  const rim = RADIUS + 7;
  const distance = rim + share * (length - 2 * rim);
  return [from.x + dx * distance - dy * offset, from.y + dy * distance + dx * offset];
}

/** Return the attributes that make a shape a button with the attributes `action` or, without them, an image. */
function accessible(label, action) {
  if (!action) return { role: "img", "aria-label": label };
  const onkeydown = (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    event.currentTarget.dispatchEvent(new MouseEvent("click", { bubbles: true }));
  };
  return { role: "button", tabindex: 0, "aria-label": label, onkeydown, ...action };
}

export function network(run, controls) {
  const { members, faults } = run;
  const at = positions(members);

  function lane(from, to) {
    const kinds = faultsOfLink(faults, from, to).map(({ kind }) => kind);
    const state = kinds.some((kind) => kind !== "delay") ? "cut" : kinds.length ? "delayed" : "up";
    const point = (...place) => along(at[from], at[to], ...place);
    const length = Math.hypot(at[to].x - at[from].x, at[to].y - at[from].y) - 2 * RADIUS;
    const arrow = `M${point(0)} L${point(1)} L${point(1 - 9 / length, LANE_OFFSET + 5)}`;
    return { state, shape: svg(`path.lane.${state}`, { d: arrow }) };
  }

  function link(a, b) {
    const [forth, back] = [lane(a, b), lane(b, a)];
    const state = forth.state === back.state ? forth.state : `cut from ${forth.state === "cut" ? a : b}`;
    const point = (...place) => along(at[a], at[b], ...place);
    const target = svg("polygon.target", { points: [point(0, 9), point(1, 9), point(1, -9), point(0, -9)] });
    const cross = svg(
      "g.cross",
      { transform: `translate(${point(0.5, 0)})` },
      svg("circle", { r: 10 }),
      svg("path", { d: "M-4-4 4 4M-4 4 4-4" }),
    );
    const attributes = accessible(`Link ${a} to ${b}: ${state}`, controls?.action(...controls.linkCalls(a, b)));
    return svg("g.link", attributes, target, forth.shape, back.shape, state === "cut" && cross);
  }

  /** A ring that shrinks with each tick, until a message resets it or the member campaigns. */
  function timer(name, role) {
    const ticks = TIMED_ROLES.includes(role) && run.state(`timer ${name}`)?.ticks;
    if (!ticks) return svg("g");
    const [elapsed, timeout] = ticks;
    const left = Math.max(0, timeout - elapsed);
    const seconds = (count) => (count * run.state("cluster").tick).toFixed(1);
    const arc = { r: RADIUS - 4, pathLength: timeout, "stroke-dasharray": `${left} ${timeout}` };
    const title = svg("title", `Election timer: ${seconds(left)} of ${seconds(timeout)} s left`);
    return svg("g", svg("circle.timer", arc, title));
  }

  function node({ name, role, term, damaged }) {
    const select = controls && { "aria-pressed": controls.member === name, onclick: () => controls.select(name) };
    const label = `${name}: ${role}, term ${term}${damaged ? ", damaged store" : ""}`;
    const attributes = accessible(label, select);
    return svg(
      `g.member.${role}`,
      { ...attributes, transform: `translate(${at[name].x} ${at[name].y})` },
      svg("circle.halo", { r: RADIUS + 4 }),
      svg("circle.body", { r: RADIUS }),
      timer(name, role),
      svg("text.name", { y: -12 }, name),
      svg("text.role", { y: 6 }, role),
      svg("text", { y: 23 }, term ? `term ${term}` : "no data"),
      damaged && svg("g.damage", svg("rect", DAMAGE_BADGE), svg("text", { y: 45 }, "damaged")),
    );
  }

  const links = members.flatMap((a, index) => members.slice(index + 1).map((b) => link(a.name, b.name)));
  return [links, members.map(node)];
}

export function messagesInFlight(run, inspector) {
  const at = positions(run.members);
  return run.between("message", run.time - 2, run.time).map((message) => {
    const { from, to, kind, granted } = message;
    const share = (run.time - message.time) / message.seconds;
    if (share > 1 || !at[from] || !at[to]) return null;
    const [cx, cy] = along(at[from], at[to], Math.min(share, reach(message)));
    const style = `${granted === false ? "bad" : family(message)}.${kind.endsWith("Response") ? "hollow" : ""}`;
    const opacity = share > reach(message) ? 1 - share : 1;
    const r = MESSAGE_RADIUS[family(message)];
    // A dot that passes under the pointer must not take a click that is meant for its link.
    const target = { cx, cy, r: r + 5, onclick: () => inspector.select(message) };
    return [
      svg(`circle.${style}`, { cx, cy, opacity, r }),
      !run.live && svg(`circle.target.${message === inspector.selected ? "selected" : ""}`, target),
    ];
  });
}
