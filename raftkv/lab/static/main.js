// The live lab: the console with one more page.

import { subscribe } from "../api.js";
import { consolePages } from "../pages.js";
import { startShell } from "../shell.js";
import { Controls } from "./controls.js";
import { labPage } from "./lab.js";
import { Run } from "./run.js";

function create(page) {
  const run = new Run();
  subscribe("events", {}, page, (batch, first) => run.receive(batch, first));
  return labPage(page, run, new Controls(run, page.report));
}

startShell("lab", { lab: { title: "Lab", create }, ...consolePages });
