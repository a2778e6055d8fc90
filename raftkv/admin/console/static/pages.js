// The pages of the console, by their name in the URL.

import { accessPage } from "./access.js";
import { changesPage } from "./changes.js";
import { doctorPage } from "./doctor.js";
import { keysPage } from "./keys.js";
import { leasesPage } from "./leases.js";
import { overviewPage } from "./overview.js";
import { spacePage } from "./space.js";
import { topPage } from "./top.js";

export const consolePages = {
  overview: { title: "Overview", create: overviewPage },
  doctor: { title: "Doctor", create: doctorPage },
  top: { title: "Top", create: topPage },
  keys: { title: "Keys", create: keysPage },
  space: { title: "Space", create: spacePage },
  changes: { title: "Changes", create: changesPage },
  leases: { title: "Leases and locks", create: leasesPage },
  access: { title: "Users and roles", create: accessPage },
};
