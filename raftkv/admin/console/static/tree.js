// The keys as a tree. Folders load page by page while the user scrolls, and changes keep them up to date.
// The keyboard works as in the tree view pattern of WAI-ARIA.

import { call, load } from "./api.js";
import { html, update } from "./dom.js";
import { number, plural, showKey } from "./format.js";

const ROW_HEIGHT = 28; // as in keys.css
const SPARE_ROWS = 10;

class TreeNode {
  children = [];
  /** The revision of each loaded page, and the key at which the `next` one starts. */
  pages = [];

  /** `opened` has the paths of all open folders. It outlives the nodes, which a new watch replaces. */
  constructor(parent, name, count, opened = parent.opened) {
    Object.assign(this, { parent, name, count, opened });
    this.path = (parent?.path ?? "") + name;
    this.level = parent ? parent.level + 1 : 0;
    this.isFolder = name.endsWith("/");
  }

  get open() {
    return this.isFolder && this.opened.has(this.path);
  }

  get complete() {
    return this.pages.at(-1)?.next === "";
  }

  /** Append a page of children. A folder without siblings opens by itself. */
  add({ children, inner, ...page }) {
    this.children.push(...children.map(([name, count]) => new TreeNode(this, name, count)));
    this.pages.push(page);
    const [first, second] = this.children;
    if (this.complete && first?.isFolder && !second) this.opened.add(first.path);
    if (inner) first.add(inner);
  }

  /** Count a key that was created (version 1) or deleted (version 0), unless its page already reflects that. */
  apply(change) {
    const page = this.pageOf(change.key);
    if (!page || change.revision <= page.revision) return;
    const name = this.nameOf(change.key);
    const index = this.position(name);
    if (this.children[index]?.name !== name) this.children.splice(index, 0, new TreeNode(this, name, 0));
    const child = this.children[index];
    child.count += change.version ? 1 : -1;
    if (child.count === 0) this.children.splice(index, 1);
    else child.apply(change);
  }

  pageOf(key) {
    return this.pages.find(({ next }) => next === "" || key < next);
  }

  /** Return the name of the child that contains a key. */
  nameOf(key) {
    return key.slice(this.path.length).match(/^[^/]*\/?/)[0];
  }

  /** Open the folders above a key. Return its `node`, the folder whose page with it is `missing`, or neither. */
  reveal(key) {
    if (!key.startsWith(this.path)) return {};
    if (!this.pageOf(key)) return { missing: this };
    const name = this.nameOf(key);
    const child = this.children[this.position(name)];
    if (child?.name !== name) return {};
    if (!child.isFolder) return { node: child };
    this.opened.add(child.path);
    return child.reveal(key);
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
  opened = new Set();
  /** Whether the tree has yet to scroll to the selected key. */
  revealing = false;

  constructor(page, onSelect) {
    Object.assign(this, { page, onSelect });
    this.list = html("div");
    const attributes = { role: "tree", tabindex: 0, "aria-label": "Keys", onkeydown: (event) => this.press(event) };
    this.element = html("div.tree", attributes, this.list);
    this.element.onscroll = () => this.render();
    new ResizeObserver(() => this.render()).observe(this.element);
  }

  /** The path of the folder that contains the cursor. */
  get folder() {
    return (this.cursor?.parent ?? this.root)?.path ?? "";
  }

  /** Show the keys with a prefix. The caller must already watch it, and pass all changes to `apply`. */
  reset(prefix) {
    this.root = new TreeNode(null, prefix, 0, this.opened);
    this.pending = [];
    this.select(this.selected);
  }

  /** Mark a key, and scroll to it as soon as it exists. */
  select(key) {
    Object.assign(this, { selected: key, revealing: Boolean(key) });
    this.refresh();
  }

  apply(changes) {
    this.pending = this.pending.concat(changes.filter(({ version }) => version <= 1));
    if (this.pending.length) this.refresh();
  }

  /** Load the next page of `folder`, and give up on any other. */
  async load(folder) {
    if (folder === this.loading?.folder) return;
    this.loading?.request.abort();
    this.loading = folder && { folder, request: new AbortController() };
    if (!folder) return this.refresh();
    const signal = AbortSignal.any([this.page.signal, this.loading.request.signal]);
    // The pages on the way to a key double in size, because the key may be the last of many.
    const size = folder === this.sought ? folder.children.length : 0;
    const parameters = { prefix: folder.path, start: folder.pages.at(-1)?.next, size };
    // Each attempt reads at a new revision, so `load` may retry after a compaction too.
    const read = () => call("children", parameters).catch(({ message }) => Promise.reject(new Error(message)));
    const page = await load({ signal, report: this.page.report }, read);
    if (signal.aborted) return;
    folder.add(page);
    this.loading = undefined;
    this.refresh();
  }

  refresh() {
    if (!this.root) return;
    // A page that is still loading may be older than these changes, so they wait for it.
    if (!this.loading) for (const change of this.pending.splice(0)) this.root.apply(change);
    const { node, missing } = this.revealing ? this.root.reveal(this.selected) : {};
    this.sought = missing;
    this.rows = this.root.flatten([]);
    if (!this.rows.includes(this.cursor)) this.cursor = this.rows.find((row) => !row.missing);
    this.element.classList.toggle("no-keys", this.rows.length === 0);
    this.render();
    if (node) this.moveTo(node);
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
    if (this.element.isConnected) this.load(this.sought ?? shown.find(({ missing }) => missing)?.missing);
  }

  placeholder({ level }) {
    return html("div.muted", { role: "treeitem", "aria-level": level }, "Loading…");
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
    this.revealing = false;
    if (!node.isFolder) this.onSelect(node.path);
    else if (!this.opened.delete(node.path)) this.opened.add(node.path);
    this.refresh();
  }

  moveTo(node) {
    const index = this.rows.indexOf(node);
    if (index < 0 || node.missing) return;
    this.cursor = node;
    this.revealing = false;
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
