// The keys as a tree. Folders load page by page while the user scrolls, and changes keep them up to date.
// The keyboard works as in the tree view pattern of WAI-ARIA.

import { call } from "./api.js";
import { html, update } from "./dom.js";
import { number, plural, showKey } from "./format.js";

const ROW_HEIGHT = 28; // as in keys.css
const SPARE_ROWS = 10;

class TreeNode {
  children = [];
  /** The revision of each loaded page, and the key at which the `next` one starts. */
  pages = [];
  open = false;

  constructor(parent, name, count) {
    Object.assign(this, { parent, name, count });
    this.path = (parent?.path ?? "") + name;
    this.level = parent ? parent.level + 1 : 0;
    this.isFolder = name.endsWith("/");
  }

  get complete() {
    return this.pages.at(-1)?.next === "";
  }

  /** Append a page of children. A folder without siblings opens by itself. */
  add({ children, inner, ...page }) {
    this.children.push(...children.map(([name, count]) => new TreeNode(this, name, count)));
    this.pages.push(page);
    const [first, second] = this.children;
    if (this.complete && first?.isFolder && !second) first.open = true;
    if (inner) first.add(inner);
  }

  /** Count a key that was created (version 1) or deleted (version 0), unless its page already reflects that. */
  apply(change) {
    const page = this.pages.find(({ next }) => next === "" || change.key < next);
    if (!page || change.revision <= page.revision) return;
    const [name] = change.key.slice(this.path.length).match(/^[^/]*\/?/);
    const index = this.position(name);
    if (this.children[index]?.name !== name) this.children.splice(index, 0, new TreeNode(this, name, 0));
    const child = this.children[index];
    child.count += change.version ? 1 : -1;
    if (child.count === 0) this.children.splice(index, 1);
    else child.apply(change);
  }

  /** Return the index of the first child that does not sort before `name`. */
  position(name) {
    let [low, high] = [0, this.children.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.children[middle].name < name) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /** Add the visible descendants to `rows`, and a placeholder where children are `missing`. */
  flatten(rows) {
    for (const child of this.children) {
      rows.push(child);
      if (child.open) child.flatten(rows);
    }
    if (!this.complete) rows.push({ missing: this, level: this.level + 1 });
    return rows;
  }
}

export class KeyTree {
  rows = [];
  pending = [];
  loading = false;

  constructor({ selected, onSelect, report }) {
    Object.assign(this, { selected, onSelect, report });
    this.list = html("div");
    const attributes = { role: "tree", tabindex: 0, "aria-label": "Keys", onkeydown: (event) => this.press(event) };
    this.element = html("div.tree", attributes, this.list);
    this.element.onscroll = () => this.render();
    new ResizeObserver(() => this.render()).observe(this.element);
  }

  /** Show the keys with a prefix. The caller must already watch it, and pass all changes to `apply`. */
  reset(prefix) {
    this.root = new TreeNode(null, prefix, 0);
    this.pending = [];
    this.refresh();
  }

  apply(changes) {
    this.pending = this.pending.concat(changes.filter(({ version }) => version <= 1));
    if (this.pending.length) this.refresh();
  }

  async load(folder) {
    this.loading = true;
    try {
      folder.add(await call("children", { prefix: folder.path, start: folder.pages.at(-1)?.next }));
    } catch (error) {
      folder.failed = true;
      this.report(error);
    }
    this.loading = false;
    this.refresh();
  }

  refresh() {
    // A page that is still loading may be older than these changes, so they wait for it.
    if (!this.loading) for (const change of this.pending.splice(0)) this.root.apply(change);
    this.rows = this.root.flatten([]);
    if (!this.rows.includes(this.cursor)) this.cursor = this.rows.find((row) => !row.missing);
    this.element.classList.toggle("no-keys", this.rows.length === 0);
    this.render();
  }

  /** Create elements only for the rows in view, and load the first page that is missing among them. */
  render() {
    this.list.style.height = `${this.rows.length * ROW_HEIGHT}px`;
    const { scrollTop, clientHeight } = this.element;
    const first = Math.max(0, Math.floor(scrollTop / ROW_HEIGHT) - SPARE_ROWS);
    const shown = this.rows.slice(first, Math.ceil((scrollTop + clientHeight) / ROW_HEIGHT) + SPARE_ROWS);
    const items = shown.map((row, index) => (row.missing ? this.placeholder(row) : this.item(row, first + index)));
    this.list.style.paddingTop = `${first * ROW_HEIGHT}px`;
    update(this.list, items);
    shown.forEach((row, index) => this.list.children[index].style.setProperty("--level", row.level));
    this.element.setAttribute("aria-activedescendant", this.list.querySelector(".cursor")?.id ?? "");
    const gap = shown.find(({ missing }) => missing && !missing.failed);
    if (gap && !this.loading && this.element.isConnected) this.load(gap.missing);
  }

  placeholder({ missing, level }) {
    return html("div.muted", { role: "treeitem", "aria-level": level }, missing.failed ? "Not loaded" : "Loading…");
  }

  item(node, index) {
    const { parent, isFolder } = node;
    // At the top, include the part of the name that the prefix ends with.
    const label = showKey(node.path.slice(parent.path.lastIndexOf("/") + 1) || node.path);
    const attributes = {
      id: `row-${index}`,
      role: "treeitem",
      class: node === this.cursor && "cursor",
      "aria-label": isFolder ? `${label}, ${plural(node.count, "key")}` : label,
      "aria-level": node.level,
      "aria-posinset": parent.position(node.name) + 1,
      "aria-setsize": parent.complete ? parent.children.length : -1,
      "aria-expanded": isFolder ? node.open : null,
      "aria-selected": !isFolder && node.path === this.selected,
      onclick: () => this.activate(node),
    };
    return html("div", attributes, html("span.mono", label), isFolder && html("small", number(node.count)));
  }

  activate(node) {
    this.cursor = node;
    node.failed = false;
    if (node.isFolder) node.open = !node.open;
    else this.onSelect(node.path);
    this.refresh();
  }

  moveTo(node) {
    const index = this.rows.indexOf(node);
    if (index < 0 || node.missing) return;
    this.cursor = node;
    const { scrollTop, clientHeight } = this.element;
    this.element.scrollTop = Math.min(index * ROW_HEIGHT, Math.max(scrollTop, (index + 2) * ROW_HEIGHT - clientHeight));
    this.render();
  }

  press(event) {
    const node = this.cursor;
    const nodes = this.rows.filter((row) => !row.missing);
    const action = {
      ArrowDown: () => this.moveTo(nodes[nodes.indexOf(node) + 1]),
      ArrowUp: () => this.moveTo(nodes[nodes.indexOf(node) - 1]),
      ArrowRight: () => (node.isFolder && !node.open ? this.activate(node) : this.moveTo(node.children[0])),
      ArrowLeft: () => (node.open ? this.activate(node) : this.moveTo(node.parent)),
      Home: () => this.moveTo(nodes[0]),
      End: () => this.moveTo(nodes.at(-1)),
      Enter: () => this.activate(node),
    }[event.key];
    if (!action || !node) return;
    event.preventDefault();
    action();
  }
}
