// Finds text in the keys with the page's prefix, and in their decoded values.

import { subscribe } from "./api.js";
import { button, html, update } from "./dom.js";
import { keyParameter, number, plural, showKey } from "./format.js";

export class KeySearch {
  /** `onOpen` receives the key of a hit that was clicked. */
  constructor(page, onOpen) {
    Object.assign(this, { page, onOpen });
    const placeholder = "Search keys and values";
    const oninput = () => this.input.value || this.start();
    this.input = html("input", { type: "search", "aria-label": "Search", placeholder, spellcheck: "false", oninput });
    this.status = html("div.progress");
    this.hits = html("div.hits", { role: "group", "aria-label": "Hits" });
    const onsubmit = (event) => {
      event.preventDefault();
      this.start();
    };
    this.element = html("form.search", { role: "search", onsubmit }, this.input, this.status, this.hits);
  }

  /** Replace the results with those for the field's text. */
  start() {
    this.running?.abort();
    update(this.status);
    update(this.hits);
    if (!this.input.value) return;
    this.running = new AbortController();
    const { query, signal, report } = this.page;
    const parameters = { prefix: keyParameter(query, "prefix"), text: this.input.value };
    this.show({ ...parameters, done: 0 });
    const source = { signal: AbortSignal.any([signal, this.running.signal]), report };
    subscribe("search", parameters, source, ({ hits, ...state }, first) => {
      if (first) update(this.hits);
      this.hits.append(...hits.map((key) => button(showKey(key), () => this.onOpen(key), { class: "mono" })));
      this.show({ ...parameters, ...state });
    });
  }

  /** Show the progress. An `ending`, which may be empty, ends the search. */
  show(state) {
    const { prefix, done, total, revision, ending } = state;
    const isOver = ending !== undefined;
    if (isOver) this.running.abort();
    const part = done < total ? `${number(done)} of ` : "";
    const where = `${part}${plural(total, "key")}${prefix && ` below ${showKey(prefix)}`}`;
    const found = revision && `${plural(this.hits.children.length, "hit")} in ${where}, at revision ${number(revision)}. `;
    update(
      this.status,
      html("small", { role: "status" }, found || (!isOver && "Searching…"), ending),
      !isOver && [
        html("progress", { "aria-label": "Keys searched", value: total && done, max: total }),
        button("Cancel", () => this.show({ ...state, ending: "Cancelled." })),
      ],
    );
  }
}
