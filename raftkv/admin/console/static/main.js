import { sessionLine } from "./header.js";
import { consolePages } from "./pages.js";
import { startShell } from "./shell.js";

startShell("console", consolePages, sessionLine());
