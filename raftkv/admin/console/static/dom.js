// Builds and updates elements. Strings always become text nodes, so data is never parsed as HTML.

const HANDLERS = ["onclick", "onkeydown", "onchange", "oninput", "onsubmit"];

/** Create an element: html("a.quiet", { href }, "text", child). The attributes are optional. */
export const html = (...parts) => create("http://www.w3.org/1999/xhtml", ...parts);
export const svg = (...parts) => create("http://www.w3.org/2000/svg", ...parts);

function create(namespace, selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElementNS(namespace, tag);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (HANDLERS.includes(name)) element[name] = value;
    else if (value != null && (value !== false || name.startsWith("aria-"))) element.setAttribute(name, value);
  }
  element.classList.add(...classes.filter(Boolean));
  for (const node of toNodes(children)) element.append(node);
  return element;
}

function toNodes(children) {
  const present = children.flat(Infinity).filter((child) => child != null && child !== false && child !== "");
  return present.map((child) => (child instanceof Node ? child : new Text(child)));
}

/**
 * Make the content of `parent` equal to `children`, reusing its nodes. Unlike replaceChildren, this keeps the focus,
 * the selection and the position of a screen reader while data changes.
 */
export function update(parent, ...children) {
  const wanted = toNodes(children);
  const existing = [...parent.childNodes];
  wanted.forEach((node, index) => (existing[index] ? patch(existing[index], node) : parent.append(node)));
  for (const node of existing.slice(wanted.length)) node.remove();
}

function patch(node, wanted) {
  if (node.nodeName !== wanted.nodeName) {
    node.replaceWith(wanted);
  } else if (node instanceof Text) {
    if (node.data !== wanted.data) node.data = wanted.data;
  } else {
    for (const name of node.getAttributeNames()) if (!wanted.hasAttribute(name)) node.removeAttribute(name);
    for (const name of wanted.getAttributeNames()) {
      const value = wanted.getAttribute(name);
      if (node.getAttribute(name) !== value) node.setAttribute(name, value);
    }
    for (const name of HANDLERS) if (node[name] !== wanted[name]) node[name] = wanted[name];
    update(node, [...wanted.childNodes]);
  }
}

export const button = (label, onclick, attributes) => html("button", { type: "button", onclick, ...attributes }, label);

/** A small coloured label. `tone` is good, warn, bad, info or empty. */
export const badge = (text, tone = "") => html(`span.badge.${tone}`, text);

/** A titled section. `tools` appear beside the title. */
export function card(title, tools, ...content) {
  return html("section.card", { "aria-label": title }, html("header", html("h2", title), tools), content);
}

/** A prominent figure. */
export function stat(label, value, note, tone = "") {
  const content = [html("span", label), html(`strong.${tone}`, value), html("small", note)];
  return html("div.stat", { role: "group", "aria-label": label }, content);
}

/** A table, or the text `empty` without rows. Columns whose heading begins with # hold numbers. */
export function table(headings, rows, empty) {
  if (rows.length === 0) return html("p.empty", empty);
  const align = headings.map((heading) => (heading.startsWith("#") ? "number" : ""));
  const head = headings.map((heading, column) => html(`th.${align[column]}`, heading.replace("#", "")));
  const toCell = (content, column) => html(`td.${align[column]}`, content);
  const body = rows.map((row) => html("tr", row.map(toCell)));
  return html("table", html("thead", html("tr", head)), html("tbody", body));
}
