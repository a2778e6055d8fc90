// One key: its value, its versions, and the difference between any two of them.

import { call, load, subscribe } from "./api.js";
import { diffBlock, valueBlock } from "./code.js";
import { badge, button, html, update } from "./dom.js";
import { confirmDelete, openEditor } from "./editor.js";
import { number, showKey, size } from "./format.js";

const FORMS = { yaml: "Kubernetes object", text: "text", hex: "binary, shown as hex" };
const ENDS = {
  complete: "No earlier versions.",
  compacted: "Earlier versions were compacted.",
  unconfirmed: "This server cannot confirm that there are no earlier versions.",
};
/** Number of versions that are listed without a click. */
const FIRST_VERSIONS = 12;
const PAUSE_MS = 300;

/** Return a function that requests a run of `read`. Runs never overlap, so an old response cannot replace a new one. */
function throttled(read) {
  let queue = Promise.resolve();
  let waiting = false;
  return () => {
    if (waiting) return;
    waiting = true;
    queue = queue.then(async () => {
      waiting = false;
      await read();
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    });
  };
}

export class KeyDetail {
  element = html("section.detail", { "aria-label": "Selected key" });
  /** The newest version; null if the key does not exist, and undefined until it is read. */
  current;
  versions = [];
  /** The two versions that are compared, and the result; null while the current value is shown. */
  comparison = null;
  refreshValue = throttled(() => this.readValue());
  refreshHistory = throttled(() => this.readHistory());

  /**
   * Follow a key until `page.signal` is aborted. With a `revision`, the history ends there and shows its last change.
   * The key may have been deleted since.
   */
  constructor(key, revision, page) {
    Object.assign(this, { key, revision, page });
    this.render();
    subscribe("changes", { prefix: key, single: true }, page, ({ changes }, first) => {
      if (!first && changes.length === 0) return;
      this.refreshValue();
      this.refreshHistory();
    });
  }

  /** Return the result of a call about the key, or undefined if there is none. */
  read(name, parameters, onError = this.page.report) {
    return load(this.page, () => call(name, { key: this.key, ...parameters })).catch(onError);
  }

  async readValue() {
    this.current = await this.read("value");
    this.render();
  }

  async readHistory() {
    // The list stays as it is while the user compares versions.
    if (this.comparison) return;
    const { revision } = this;
    this.revision = 0;
    const newest = await this.read("history", { revision });
    if (!newest || this.comparison) return;
    // The search for earlier versions is slow, so keep its result.
    const known = this.versions.findIndex((version) => version.revision === newest.versions.at(-1)?.revision);
    if (known >= 0 && newest.end === "more") this.versions = [...newest.versions, ...this.versions.slice(known + 1)];
    else Object.assign(this, newest);
    this.render();
    if (revision && this.versions.length) await this.compare(...this.versions);
    if (this.end === "more" && this.versions.length < FIRST_VERSIONS) this.readEarlier(FIRST_VERSIONS);
  }

  /** Extend the list to at least `count` versions, if there are as many. */
  async readEarlier(count) {
    while (this.end === "more" && this.versions.length < count) {
      const { revision } = this.versions.at(-1);
      this.end = "searching";
      this.render();
      const earlier = await this.read("history", { revision: revision - 1 });
      if (!earlier || this.versions.at(-1)?.revision !== revision) return;
      Object.assign(this, { versions: [...this.versions, ...earlier.versions], end: earlier.end });
    }
    this.render();
  }

  /** Show what changed from the version `before` to `after`; without `before`, the whole value. */
  async compare(after, before) {
    const comparison = (this.requested = { after, before });
    const fail = (error) => void (comparison.error = error);
    if (before) comparison.lines = await this.read("diff", { before: before.readAt, after: after.readAt }, fail);
    else comparison.value = await this.read("value", { revision: after.readAt }, fail);
    if (this.requested === comparison) this.comparison = comparison;
    this.render();
  }

  showCurrent() {
    // A compaction may have removed some of the versions.
    Object.assign(this, { comparison: null, requested: null, versions: [], end: null });
    this.render();
    this.refreshValue();
    this.refreshHistory();
  }

  render() {
    const { key, current, comparison } = this;
    const done = () => this.showCurrent();
    const attributes = { class: "writes", disabled: !current };
    const header = html(
      "header",
      html("h2.mono", showKey(key)),
      button("Edit", () => openEditor(key, current, done), attributes),
      // The current version is not on the screen during a comparison.
      button("Delete", () => confirmDelete(key, comparison?.after ?? current, done), attributes),
    );
    update(this.element, header, html("div.content", comparison ? this.past() : this.present()), this.history());
    // A select element ignores its attributes once the user has changed it.
    const select = this.element.querySelector("select");
    if (select) select.selectedIndex = this.bases().indexOf(comparison.before);
  }

  present() {
    if (!this.current) return html("p.empty", this.current === null ? "This key does not exist now." : "Loading…");
    const { form, revision, created, lease, encryption } = this.current;
    const facts = [size(this.current.size), `revision ${number(revision)}`, `created at ${number(created)}`];
    if (lease) facts.push(`lease ${lease}`);
    if (encryption) facts.push(`encrypted with ${encryption}`);
    return [html("p.facts", badge(FORMS[form]), facts.join(" · ")), valueBlock(this.current)];
  }

  bases() {
    return [undefined, ...this.versions.filter(({ revision }) => revision < this.comparison.after.revision)];
  }

  past() {
    const { after, lines, value, error } = this.comparison;
    const bases = this.bases();
    const options = bases.map((base) => html("option", base ? `revision ${number(base.revision)}` : "nothing"));
    const select = html("select", { onchange: ({ target }) => this.compare(after, bases[target.selectedIndex]) }, options);
    const label = html("label", `Revision ${number(after.revision)} compared with `, select);
    const isOld = this.current !== undefined && this.current?.revision !== after.revision;
    return [
      html("p.facts", label, isOld && badge("not the current value")),
      lines && diffBlock(lines),
      value && valueBlock(value),
      value === null && html("p.empty", "This revision deleted the key."),
      error && html("p.empty", `${error.message}. Click “Current value” to list the versions that remain.`),
    ];
  }

  history() {
    const entry = (version, index) =>
      button(
        [
          `Revision ${number(version.revision)}`,
          html("small", version.version ? `version ${number(version.version)} · ${size(version.size)}` : "deleted"),
        ],
        () => this.compare(version, this.versions[index + 1]),
        { "aria-current": version.revision === this.comparison?.after.revision },
      );
    return html(
      "nav.history",
      { "aria-label": "History" },
      button("Current value", () => this.showCurrent(), { "aria-current": !this.comparison }),
      html("h3", "History"),
      this.versions.map(entry),
      this.end === "more"
        ? button("Earlier…", () => this.readEarlier(this.versions.length + FIRST_VERSIONS))
        : html("small", ENDS[this.end] ?? "Loading…"),
    );
  }
}
