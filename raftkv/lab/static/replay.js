// An exported run: the lab's page without controls. The events are part of the file.

import { startShell } from "../shell.js";
import { labPage } from "./lab.js";
import { Run } from "./run.js";

const run = new Run();
run.receive(JSON.parse(document.getElementById("run").textContent));
run.seek(run.end);
startShell("lab", { run: { title: "Recorded run", create: (page) => labPage(page, run, null) } });
