// A lane for each member with its roles, its messages and its client's operations, and the controls for replay.

import { button, card, html, svg, update } from "../dom.js";
import { duration } from "../format.js";
import { family, reach, SLOW_MOTION } from "./run.js";

const [LEFT, RIGHT, TOP, AXIS] = [44, 12, 28, 14];
/** Heights of a lane and of the bar in it, if the window has room for them. */
const [LANE, BAR] = [32, 18];
const CHARACTER_WIDTH = 6.2;
const SPANS = [2, 5, 10, 20, 50, 100];
const SPEEDS = { Stop: 0, "Slow motion": SLOW_MOTION, Play: 1 };
const OUTCOMES = { ok: "succeeded", failed: "failed", unknown: "unknown" };

export class Timeline {
  /** The seconds that are visible, and the time at which they begin. */
  span = 20;
  from = 0;
  families = new Set(["vote", "snapshot"]);

  constructor(run, canBeLive) {
    Object.assign(this, { run, canBeLive });
    const onclick = (event) =>
      run.seek(this.from + (event.clientX - this.chart.getBoundingClientRect().left - LEFT) / this.scale);
    const oninput = () => run.seek(this.slider.valueAsNumber);
    this.chart = svg("svg.chart.timeline", { role: "img", onclick });
    this.slider = html("input", { type: "range", step: 0.05, "aria-label": "Time in seconds", oninput });
    this.tools = html("div.row");
    this.element = card("Timeline", [this.slider, this.tools], this.chart, this.legend());
  }

  legend() {
    const checkbox = (name) => {
      const onchange = () => this.families.delete(name) || this.families.add(name);
      return html(
        "label",
        html(`input.${name}`, { type: "checkbox", checked: this.families.has(name), onchange }),
        `${name}s`,
      );
    };
    const outcomes = Object.entries(OUTCOMES).map(([outcome, text]) => html("span", html(`i.dash.${outcome}`), text));
    return html(
      "div.legend",
      ["vote", "append", "heartbeat"].map(checkbox),
      html("span.apart", "Requests:"),
      outcomes,
    );
  }

  buttons() {
    const { run } = this;
    const zoom = (step) => () => (this.span = SPANS[SPANS.indexOf(this.span) + step] ?? this.span);
    const play = (speed) => run.seek(speed && !this.canBeLive && run.time === run.end ? run.start : run.time, speed);
    return [
      button("−", zoom(+1), { "aria-label": "Zoom out" }),
      button("+", zoom(-1), { "aria-label": "Zoom in" }),
      Object.entries(SPEEDS).map(([label, speed]) =>
        button(label, () => play(speed), { "aria-pressed": !run.live && run.speed === speed }),
      ),
      this.canBeLive && button("Live", () => (run.live = true), { "aria-pressed": run.live }),
    ];
  }

  draw() {
    const { run, span, slider } = this;
    if (run.live) this.from = run.time - span;
    else if (run.time < this.from || run.time > this.from + span + 0.01)
      this.from = Math.min(run.time + span / 2, run.end) - span;
    this.from = Math.max(this.from, run.start);
    this.to = Math.min(this.from + span, run.end);
    this.scale = (this.chart.clientWidth - LEFT - RIGHT) / span;
    const memberships = run.periods("cluster", this.from, this.to, ({ members }) => members.join());
    this.names = [...new Set(memberships.flatMap(({ state }) => state.members))];
    this.chart.setAttribute("height", TOP + this.names.length * LANE + AXIS);
    this.laneHeight = (this.chart.clientHeight - TOP - AXIS) / this.names.length;
    this.barHeight = Math.round((BAR * this.laneHeight) / LANE);
    this.bottom = this.chart.clientHeight - AXIS - 4;

    const lanes = this.names.map((name) => this.lane(name, memberships));
    const cursor = !run.live && svg("path.now", { d: `M${this.x(run.time)} 4V${this.bottom}` });
    const layers = [
      this.axis(),
      this.faults(),
      this.messages(),
      lanes.map(({ shapes }) => shapes),
      this.operations(),
      cursor,
    ];
    update(
      this.chart,
      layers.map((layer) => svg("g", layer)),
    );
    this.chart.ariaLabel = lanes.map(({ summary }) => summary).join(" ");
    update(this.tools, this.buttons());
    // Do not move the slider while it has the focus, because a screen reader would announce every step.
    if (document.activeElement !== slider)
      Object.assign(slider, { min: Math.floor(run.start), max: run.end, value: run.time });
  }

  x(time) {
    return LEFT + (Math.max(time, this.from) - this.from) * this.scale;
  }

  y(name) {
    return TOP + this.names.indexOf(name) * this.laneHeight;
  }

  axis() {
    const step = this.span / 10;
    return Array.from({ length: 10 }, (_, index) => {
      const time = (Math.ceil(this.from / step) + index) * step;
      const label = svg("text.middle", { x: this.x(time), y: this.bottom + 13 }, `${time.toFixed(step < 1 ? 1 : 0)} s`);
      return [svg("path.grid", { d: `M${this.x(time)} ${TOP - 6}V${this.bottom}` }), label];
    });
  }

  /** A period as a box, with the longest of its labels that fits. */
  box(style, { from, to, text }, y, height, shortText) {
    const [x, width] = [this.x(from), Math.max(1, this.x(to) - this.x(from) - 1)];
    const label = [text, shortText].find((one) => one.length * CHARACTER_WIDTH + 8 < width);
    const shape = svg("rect", { x, y, width, height, rx: 3 });
    const baseline = y + Math.min(height, BAR) / 2 + 4;
    return svg(`g.${style}`, svg("title", text), shape, svg("text", { x: x + 5, y: baseline }, label));
  }

  faults() {
    const periods = this.run.periods("cluster", this.from, this.to, ({ faults }) =>
      faults.map(({ label }) => label).join(", "),
    );
    const box = (period) =>
      this.box("fault", period, 6, this.bottom - 6, period.state.faults.at(-1).kind.replace("_", " "));
    return periods.filter(({ text }) => text).map(box);
  }

  lane(name, memberships) {
    const until = memberships.findLast(({ state }) => state.members.includes(name)).to;
    const describe = ({ role, term }) => (["down", "starting", "repairing", "removed"].includes(role) ? role : `${role}, term ${term}`);
    const periods = this.run.periods(name, this.from, until, describe);
    const boxes = periods.map((period) =>
      this.box(`period.${period.state.role}`, period, this.y(name), this.barHeight, period.state.role),
    );
    return {
      shapes: svg("g", svg("text.name", { x: 14, y: this.y(name) + this.barHeight / 2 + 4 }, name), boxes),
      summary: `${name}: ${periods.map(({ text }) => text).join(", then ")}.`,
    };
  }

  /** Draw the messages with one SVG path for each `family`, because there can be thousands. */
  messages() {
    const line = (message) => {
      const [from, to] = [this.y(message.from), this.y(message.to)];
      const edge = (Math.sign(to - from) * this.barHeight) / 2;
      const way = [message.seconds * this.scale, to - from - 2 * edge].map((part) => part * reach(message));
      return `M${this.x(message.time)} ${from + this.barHeight / 2 + edge}l${way}`;
    };
    const known = ({ from, to }) => this.names.includes(from) && this.names.includes(to);
    const groups = Object.groupBy(this.run.between("message", this.from, this.to).filter(known), family);
    return [...this.families].map((name) => svg(`path.flight.${name}`, { d: groups[name]?.map(line).join("") }));
  }

  operations() {
    return this.run.between("operation", this.from, this.to).map(({ member, kind, began, time, outcome, error }) => {
      const y = this.y(member) + (this.barHeight * 7) / 6;
      const place = { x: this.x(began), y, width: Math.max(2, this.x(time) - this.x(began)) };
      const title = svg("title", `${kind}, ${duration(time - began)}: ${error ?? "ok"}`);
      return this.names.includes(member) && svg(`rect.operation.${outcome}`, { ...place, height: 3, rx: 1.5 }, title);
    });
  }
}
