// The frame around all pages: the navigation, and a banner that says what is wrong.

import { html, update } from "./dom.js";
import { trackFreshness } from "./freshness.js";

/**
 * Show the page that the URL's fragment names, by default the first one.
 *
 * A page's `create` returns its element. It receives the fragment's `query`, a `signal` that is aborted when the user
 * leaves the page, and the `report` of freshness.js. `line` is shown below the navigation of every page.
 */
export function startShell(product, pages, line = "") {
  const links = Object.entries(pages).map(([name, { title }]) => html("a", { href: `#${name}` }, title));
  const brand = html("span.brand", html("b", "raftkv"), ` ${product}`);
  const main = html("main");
  document.body.append(html("header.top", brand, html("nav", { "aria-label": "Pages" }, links)), line, main);
  let visit;

  function navigate() {
    // A key in the query may contain further question marks.
    const [wanted, query] = location.hash.slice(1).split(/\?(.*)/s);
    const name = Object.hasOwn(pages, wanted) ? wanted : Object.keys(pages)[0];
    const { title, create } = pages[name];
    visit?.abort();
    visit = new AbortController();
    for (const link of links) link.ariaCurrent = link.hash === `#${name}` ? "page" : null;
    document.title = `${title} · raftkv ${product}`;
    const banner = html("p.notice.bad.banner", { role: "alert" });
    const content = html("div");
    const report = trackFreshness(content, visit.signal, ({ problems, age }) => {
      // A screen reader should not announce each second of the age.
      const since = age && html("b", { "aria-live": "off" }, `This page shows the state of ${age} ago.`);
      update(banner, since, problems.map((text) => html("span", text)));
    });
    content.append(create({ query: new URLSearchParams(query), signal: visit.signal, report }));
    main.replaceChildren(html("h1.unseen", title), banner, content);
  }

  addEventListener("hashchange", navigate);
  navigate();
}
