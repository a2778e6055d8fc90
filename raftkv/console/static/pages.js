// The pages of the console, by their name in the URL.

import { accessPage } from "./access.js";
import { changesPage } from "./changes.js";
import { keysPage } from "./keys.js";
import { leasesPage } from "./leases.js";
import { overviewPage } from "./overview.js";

export const consolePages = {
  overview: { title: "Overview", create: overviewPage },
  keys: { title: "Keys", create: keysPage },
  changes: { title: "Changes", create: changesPage },
  leases: { title: "Leases and locks", create: leasesPage },
  access: { title: "Users and roles", create: accessPage },
};
