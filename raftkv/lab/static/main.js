// The live lab: the console with one more page.

import { subscribe } from "../api.js";
import { consolePages } from "../pages.js";
import { startShell } from "../shell.js";
import { Controls } from "./controls.js";
import { labPage } from "./lab.js";
import { Run } from "./run.js";

/** Time without a batch of events after which the page is stale. The server sends many each second. */
const SILENCE_MS = 4000;

function create(page) {
  const run = new Run();
  const source = { signal: page.signal, maxAge: SILENCE_MS };
  subscribe("events", {}, page, (batch, first) => run.receive(batch, first), source);
  return labPage(page, run, new Controls(run, page.report));
}

startShell("lab", { lab: { title: "Lab", create }, ...consolePages });
