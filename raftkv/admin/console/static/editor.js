// Dialogs that create, edit and delete a key. Each write names the revision that the user saw, and fails if the key
// has changed since.

import { call } from "./api.js";
import { diffBlock, valueBlock } from "./code.js";
import { button, html, update } from "./dom.js";
import { number, parseKey, showKey } from "./format.js";

const CONFLICT = 409;
const DISCARD = "Discard your changes?";
const NOTES = {
  yaml: "This bypasses the API server: the object is neither validated nor defaulted.",
  hex: "Enter two hexadecimal digits per byte.",
};

/** Show a form. It closes when `submit` succeeds, and otherwise shows the error and its `details`. */
function openDialog(title, content, confirm, submit) {
  const problem = html("div.problem", { role: "alert" });
  const status = html("small", { role: "status" });
  const cancel = button("Cancel", leave);
  const form = html("form.stack", html("h2", title), content, problem, html("footer", status, cancel, confirm));
  const dialog = html("dialog", { "aria-label": title }, form);
  const open = new AbortController();
  const { signal } = open;
  const edited = () => [...form.querySelectorAll("input, textarea")].some((one) => one.value !== one.defaultValue);

  function leave(event) {
    event.preventDefault();
    if (!edited() || window.confirm(DISCARD)) dialog.close();
  }

  // Browsers let a page prevent only the first of several cancel events, so Escape must not cause one.
  addEventListener("keydown", (event) => event.key === "Escape" && !event.isComposing && leave(event), { signal });
  addEventListener("beforeunload", (event) => edited() && event.preventDefault(), { signal });
  dialog.oncancel = leave;
  form.onsubmit = async (event) => {
    event.preventDefault();
    // The second click of a double click must not confirm a conflict that the user has not read.
    confirm.disabled = true;
    update(status, "Waiting for the cluster…");
    try {
      await submit();
      dialog.close();
    } catch (error) {
      update(status);
      update(problem, html("p.notice.bad", error.message), error.details);
      (form.querySelector("textarea") ?? cancel).focus();
      confirm.scrollIntoView({ block: "nearest" });
      setTimeout(() => (confirm.disabled = false), 500);
    }
  };
  dialog.onclose = () => {
    open.abort();
    dialog.remove();
  };
  document.body.append(dialog);
  dialog.showModal();
}

/** Edit the `stored` version of a key or, if that is null, create a key. `done` receives the key. */
export function openEditor(key, stored, done) {
  const name = html("input.mono", { value: showKey(key), required: true, readonly: Boolean(stored) });
  const text = html("textarea.mono", { rows: 14, spellcheck: "false", autofocus: Boolean(stored) }, stored?.text);
  const save = html("button.primary", "Save");
  let revision = stored?.revision ?? 0;

  /** Show the other change. The draft stays, so that the user can merge the two. */
  async function explainConflict() {
    const theirs = await call("value", { key });
    if (!theirs) return html("p", "The key was deleted. Copy your text if you want to create it again.");
    const range = { key, before: stored.revision, after: theirs.revision };
    const change = await call("diff", range).then(diffBlock, () => valueBlock(theirs));
    if (theirs.form !== stored.form) return change;
    revision = theirs.revision;
    update(save, `Replace revision ${number(revision)}`);
    return [html("p", "Merge this change into your text before you replace it:"), change];
  }

  const content = [html("label", "Key", name), html("label", "Value", text), html("small", NOTES[stored?.form])];
  openDialog(stored ? "Edit key" : "New key", content, save, async () => {
    if (!stored) key = parseKey(name.value);
    try {
      await call("save", { key, text: text.value, revision });
    } catch (error) {
      if (stored && error.status === CONFLICT) error.details = await explainConflict();
      throw error;
    }
    done(key);
  });
}

export function confirmDelete(key, { revision }, done) {
  const question = html("p", "Delete ", html("b.mono", showKey(key)), "?");
  openDialog("Delete key", question, html("button.primary", "Delete"), () =>
    call("delete", { key, revision }).then(done),
  );
}
