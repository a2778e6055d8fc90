// One key: its value, its versions, and the difference between any two of them.

import { call } from "./api.js";
import { diffBlock, valueBlock } from "./code.js";
import { badge, button, html, update } from "./dom.js";
import { confirmDelete, openEditor } from "./editor.js";
import { number, showKey, size } from "./format.js";

const FORMS = { yaml: "Kubernetes object", text: "text", hex: "binary, shown as hex" };
const ENDS = { created: "No earlier versions.", compacted: "Earlier versions were compacted." };

export class KeyDetail {
  element = html("section.detail", { "aria-label": "Selected key" });
  /** Whether the key has changed since it was read. */
  stale = false;
  reading = Promise.resolve();
  versions = [];
  /** The two versions that are compared, and the result; null while the current value is shown. */
  comparison = null;

  /** With a `revision`, the history ends there and shows its last change. The key may have been deleted since. */
  constructor(key, revision, report) {
    Object.assign(this, { key, report });
    this.load(revision).then(() => revision && this.versions.length && this.compare(...this.versions));
  }

  /** Queue a `read` after the earlier ones, so that an old response never replaces a newer one. */
  load(revision = null) {
    this.stale = false;
    this.reading = this.reading.then(() => this.read(revision)).catch(this.report);
    return this.reading;
  }

  /** Read the value, and the history up to `revision`. 0: up to now; null: like 0, if the value has changed. */
  async read(revision) {
    const { key, current: previous } = this;
    this.current = await call("value", { key });
    const wanted = revision === 0 || this.current?.revision !== previous?.revision;
    // The list stays as it is while the user compares versions, and after a deletion.
    if (revision || (wanted && this.current && !this.comparison)) {
      this.render();
      Object.assign(this, await call("history", { key, revision: revision ?? 0 }));
    }
    this.render();
  }

  async loadOlder() {
    const { versions } = this;
    const older = await call("history", { key: this.key, revision: versions.at(-1).revision - 1 });
    Object.assign(this, { versions: [...versions, ...older.versions], end: older.end });
    this.render();
  }

  /** Show what changed from the version `before` to `after`; without `before`, the whole value. */
  async compare(after, before) {
    const { key } = this;
    const comparison = (this.comparison = { after, before });
    try {
      if (before) comparison.lines = await call("diff", { key, before: before.readAt, after: after.readAt });
      else comparison.value = await call("value", { key, revision: after.readAt });
      this.render();
    } catch (error) {
      this.report(error);
    }
  }

  showCurrent() {
    this.comparison = null;
    this.load(0);
  }

  render() {
    const { key, current } = this;
    const done = () => this.showCurrent();
    const header = html(
      "header",
      html("h2.mono", showKey(key)),
      button("Edit", () => openEditor(key, current, done), { class: "writes", disabled: !current }),
      button("Delete", () => confirmDelete(key, current, done), { class: "writes", disabled: !current }),
    );
    update(this.element, header, html("div.content", this.comparison ? this.past() : this.present()), this.history());
  }

  present() {
    if (!this.current) return html("p.empty", "This key does not exist now.");
    const { form, revision, created, lease } = this.current;
    const facts = [size(this.current.size), `revision ${number(revision)}`, `created at ${number(created)}`];
    if (lease) facts.push(`lease ${lease}`);
    return [html("p.facts", badge(FORMS[form]), facts.join(" · ")), valueBlock(this.current)];
  }

  past() {
    const { after, before, lines, value } = this.comparison;
    const bases = [undefined, ...this.versions.filter(({ revision }) => revision < after.revision)];
    const choose = (event) => this.compare(after, bases[event.target.selectedIndex]);
    const option = (base) =>
      html("option", { selected: base === before }, base ? `revision ${number(base.revision)}` : "nothing");
    const select = html("select", { onchange: choose }, bases.map(option));
    // A select element ignores its attributes once the user has changed it.
    queueMicrotask(() => (this.element.querySelector("select").selectedIndex = bases.indexOf(before)));
    const label = html("label", `Revision ${number(after.revision)} compared with `, select);
    return [html("p.facts", label), lines && diffBlock(lines), value && valueBlock(value)];
  }

  history() {
    const entry = (version, index) =>
      button(
        [
          `Revision ${number(version.revision)}`,
          html("small", `version ${number(version.version)} · ${size(version.size)}`),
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
        ? button("Earlier…", () => this.loadOlder().catch(this.report))
        : html("small", ENDS[this.end]),
    );
  }
}
