// The guided tour. An item is ticked when the server has seen it happen in the cluster.

import { button, card, html } from "../dom.js";

const DISSERTATION = "https://github.com/ongardie/dissertation";

export class Tour {
  constructor(run, controls) {
    Object.assign(this, { run, controls });
  }

  draw() {
    const { scenes } = this.run.state("tour");
    this.open ??= (this.run.state("scene") ?? scenes[0]).title;
    const index = scenes.findIndex(({ title }) => title === this.open);
    const next = scenes[(index + 1) % scenes.length];
    return card(
      "Guided tour",
      button("Next", () => (this.open = next.title), { title: next.title }),
      html(
        "nav.scenes",
        { "aria-label": "Scenes" },
        scenes.map((scene, place) => this.tab(scene, place + 1)),
      ),
      this.details(scenes[index], this.progress(this.open)),
    );
  }

  /** Return the state of the latest run of a scene. */
  progress(title) {
    return this.run.tracks.scene?.findLast((state) => state.title === title) ?? { observed: [] };
  }

  tab({ title, look_for: steps }, number) {
    const done = this.progress(title).observed.length === steps.length;
    const attributes = {
      title,
      class: done && "done",
      "aria-label": `${number} ${title}`,
      "aria-current": title === this.open,
    };
    return button(number, () => (this.open = title), attributes);
  }

  details({ title, text, action, look_for: steps, source }, { observed, running, attempt, began }) {
    const step = (expected, index) => {
      const seen = observed[index];
      const state = seen ? "seen" : running && index === observed.length ? "awaited" : "";
      return html(
        `li.${state}`,
        expected,
        seen && button(seen.text, () => this.run.seek(seen.time), { title: "Show this moment" }),
      );
    };
    return html(
      "div.scene",
      html("h3", title),
      html("p", text),
      html(
        "div.row",
        this.controls?.callButton(action, "play", { title }, { class: "primary" }),
        began && !running && button("Replay", () => this.run.seek(began, 1)),
      ),
      html("h4", "What to look for", attempt > 1 && ` (attempt ${attempt})`),
      html("ol.steps", { "aria-live": "polite" }, steps.map(step)),
      html("small", html("a", { href: DISSERTATION, target: "_blank" }, `Raft dissertation, ${source}`)),
    );
  }
}
