// The guided tour. An item is ticked when the server has seen it happen in the cluster.

import { call } from "../api.js";
import { button, card, html } from "../dom.js";
import { once } from "./controls.js";
import { SLOW_MOTION } from "./run.js";

const DISSERTATION = "https://github.com/ongardie/dissertation";
/** Time before its first observation at which the replay of a quick scene begins. */
const LEAD_SECONDS = 0.2;
/** Time by which a step is highlighted early: a message is observed halfway along its link. */
const EARLY_SECONDS = 0.05;

export class Tour {
  constructor(run, controls) {
    Object.assign(this, { run, controls });
  }

  draw() {
    const { scenes } = this.run.state("tour");
    this.open ??= (this.run.state("scene") ?? scenes[0]).title;
    this.replayIfQuick(scenes);
    const index = scenes.findIndex(({ title }) => title === this.open);
    const next = scenes[(index + 1) % scenes.length];
    return card(
      "Guided tour",
      button("Next", () => this.show(next.title), { title: next.title }),
      html(
        "nav.scenes",
        { "aria-label": "Scenes" },
        scenes.map((scene, place) => this.tab(scene, place + 1)),
      ),
      this.details(scenes[index], this.progress(this.open)),
    );
  }

  /** Open a scene, and return to the present, in which it can be started. */
  show(title) {
    this.open = title;
    if (this.controls) this.run.live = true;
  }

  /** Replay a scene that is too quick to follow, once the run that this page has started is complete. */
  replayIfQuick(scenes) {
    const latest = this.run.state("scene", Infinity);
    if (!latest || latest.running || !(latest.time > this.startedAt)) return;
    this.startedAt = undefined;
    const scene = scenes.find(({ title }) => title === latest.title);
    if (scene.slow_motion && latest.observed.length === scene.look_for.length) this.replay(scene, latest);
  }

  replay({ slow_motion: slow }, { began, observed }) {
    if (slow && observed.length) this.run.seek(observed[0].time - LEAD_SECONDS, SLOW_MOTION, observed.at(-1).time);
    else this.run.seek(began, 1);
  }

  /** Return the state of the latest run of a scene. */
  progress(title) {
    return this.run.state(`scene ${title}`, Infinity) ?? { observed: [] };
  }

  tab({ title, look_for: steps }, number) {
    const done = this.progress(title).observed.length === steps.length;
    const attributes = {
      title,
      class: done && "done",
      "aria-label": `${number} ${title}`,
      "aria-current": title === this.open,
    };
    return button(number, () => this.show(title), attributes);
  }

  /** Return the buttons that start and cancel a scene. Like all actions, they need the live view. */
  actions({ title, action }) {
    const { run, controls } = this;
    if (!run.live) return button("Return to the present", () => (run.live = true), { class: "primary" });
    const { onclick, ...attributes } = controls.action(["play", { title }]);
    const start = (event) => {
      if (!controls.locked) this.startedAt = run.end;
      onclick(event);
    };
    const cancel = once(() => call("cancel").catch((error) => controls.fail(error)));
    return [button(action, start, { class: "primary", ...attributes }), controls.playing && button("Cancel", cancel)];
  }

  details(scene, progress) {
    const { title, text, look_for: steps, source } = scene;
    const { observed, running, cancelled, attempt, began } = progress;
    const { run, controls } = this;
    const current = run.live ? -1 : observed.findLastIndex(({ time }) => time <= run.time + EARLY_SECONDS);
    // An observation outlasts the events of its moment.
    const moment = ({ text, time }) =>
      time < run.start ? html("span", text) : button(text, () => run.seek(time), { title: "Show this moment" });
    const step = (expected, index) => {
      const seen = observed[index];
      const state = seen ? "seen" : running && index === observed.length ? "awaited" : "";
      return html(`li.${state}.${index === current ? "current" : ""}`, expected, seen && moment(seen));
    };
    return html(
      "div.scene",
      html("h3", title),
      html("p", text),
      html(
        "div.row",
        controls && this.actions(scene),
        began >= run.start && !running && !controls?.playing && button("Replay", () => this.replay(scene, progress)),
      ),
      html("h4", "What to look for", attempt > 1 && ` (attempt ${attempt})`, cancelled && " (cancelled)"),
      html("ol.steps", { "aria-live": "polite" }, steps.map(step)),
      html("small", html("a", { href: DISSERTATION, target: "_blank" }, `Raft dissertation, ${source}`)),
    );
  }
}
