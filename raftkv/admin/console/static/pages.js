// The pages of the console, by their name in the URL.

import { accessPage } from "./access.js";
import { followPulse } from "./api.js";
import { changesPage } from "./changes.js";
import { doctorPage } from "./doctor.js";
import { keysPage } from "./keys.js";
import { leasesPage } from "./leases.js";
import { overviewPage } from "./overview.js";
import { spacePage } from "./space.js";
import { topPage } from "./top.js";

function entry(title, build) {
  function create(page) {
    followPulse(page);
    return build(page);
  }
  return { title, create };
}

export const consolePages = {
  overview: entry("Overview", overviewPage),
  doctor: entry("Doctor", doctorPage),
  top: entry("Top", topPage),
  keys: entry("Keys", keysPage),
  space: entry("Space", spacePage),
  changes: entry("Changes", changesPage),
  leases: entry("Leases and locks", leasesPage),
  access: entry("Users and roles", accessPage),
};
