// Dialogs that create, edit and delete a key. Each write names the revision that the user saw, and fails if the key
// has changed since.

import { call } from "./api.js";
import { diffBlock, valueBlock } from "./code.js";
import { button, html, update } from "./dom.js";
import { ESCAPE, number, parseKey, showKey } from "./format.js";

const CONFLICT = 409;
const DISCARD = "Discard your changes?";
const UNDER_WAY = "The write is under way, and cannot be cancelled. Waiting for its outcome…";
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
  const fields = [...form.querySelectorAll("input:not([readonly]), textarea")];
  const initial = fields.map(({ value }) => value);
  const edited = () => fields.some(({ value }, index) => value !== initial[index]);
  let writing = false;

  /** Text that is typed during a write would be lost when the dialog closes. */
  function setWriting(value) {
    writing = value;
    for (const field of fields) field.readOnly = value;
    update(status, value && "Waiting for the cluster…");
  }

  function leave(event) {
    event.preventDefault();
    if (writing) update(status, UNDER_WAY);
    else if (!edited() || window.confirm(DISCARD)) dialog.close();
  }

  // Browsers let a page prevent only the first of several cancel events, so Escape must not cause one.
  addEventListener("keydown", (event) => event.key === "Escape" && !event.isComposing && leave(event), { signal });
  addEventListener("beforeunload", (event) => (writing || edited()) && event.preventDefault(), { signal });
  dialog.oncancel = leave;
  form.onsubmit = async (event) => {
    event.preventDefault();
    // The second click of a double click must not confirm a conflict that the user has not read.
    confirm.disabled = true;
    update(problem);
    setWriting(true);
    try {
      await submit();
      dialog.close();
    } catch (error) {
      setWriting(false);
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

/**
 * Run a `write` of a key. After a conflict, add to the error what has changed since the version `seen`, and pass the
 * other version, or null after a deletion, to `advise`, which returns what the user can do now.
 */
async function writeOrExplain(key, seen, write, advise) {
  try {
    await write();
  } catch (error) {
    if (!error.status) error.message += " The write may still take effect.";
    if (error.status !== CONFLICT) throw error;
    const theirs = await call("conflict", { key, text: seen?.text ?? "" });
    const change = theirs && (theirs.form === seen?.form ? diffBlock(theirs.lines) : valueBlock(theirs));
    throw Object.assign(error, { details: [html("p", advise(theirs)), change] });
  }
}

/** Edit the `stored` version of a key or, if that is null, create a key. `done` receives the key. */
export function openEditor(key, stored, done) {
  const hint = html("small");
  const name = html("input.mono", { value: showKey(key), required: true, readonly: Boolean(stored), oninput: explain });
  const text = html("textarea.mono", { rows: 14, spellcheck: "false", autofocus: Boolean(stored) }, stored?.text);
  const save = html("button.primary", "Save");
  const form = stored?.form ?? "text";
  let revision = stored?.revision ?? 0;

  function expect(next, label) {
    revision = next;
    update(save, label);
  }

  function explain() {
    const [escape] = name.value.match(ESCAPE) ?? [];
    update(hint, escape && `${escape} is an escape for one byte. For that text itself, type \\x5c${escape.slice(1)}.`);
    // A revision from a conflict belongs to the earlier name.
    expect(0, "Save");
  }

  /** The draft stays, so that the user can merge the two. */
  function advise(theirs) {
    // An object is written in the encoding of the one that it replaces.
    if (form === "yaml" && theirs?.form !== form)
      return `The key ${theirs ? "no longer holds an object" : "was deleted"}. Copy your text if you want to keep it.`;
    if (!theirs) {
      expect(0, "Create again");
      return "The key was deleted.";
    }
    expect(theirs.revision, `Replace revision ${number(theirs.revision)}`);
    // An earlier attempt may have succeeded although its response was lost.
    if (theirs.text.replace(/\r\n?/g, "\n") === text.value) return "The key already has your text:";
    return "Merge this change into your text before you replace it:";
  }

  const content = [html("label", "Key", name), hint, html("label", "Value", text), html("small", NOTES[form])];
  openDialog(stored ? "Edit key" : "New key", content, save, async () => {
    if (!stored) key = parseKey(name.value);
    const parameters = { key, text: text.value, form, revision, deleted: revision ? "" : stored?.text };
    await writeOrExplain(key, stored, () => call("save", parameters), advise);
    done(key);
  });
  name.setSelectionRange(name.value.length, name.value.length);
}

/** Delete a key if it still has the version `seen`. */
export function confirmDelete(key, seen, done) {
  const question = html("p", "Delete ", html("b.mono", showKey(key)), "?");
  const confirm = html("button.primary", "Delete");
  let { revision } = seen;

  function advise(theirs) {
    if (!theirs) return "The key no longer exists.";
    revision = theirs.revision;
    update(confirm, `Delete revision ${number(revision)}`);
    return "Check its new value before you delete it:";
  }

  openDialog("Delete key", question, confirm, async () => {
    await writeOrExplain(key, seen, () => call("delete", { key, revision }), advise);
    done();
  });
}
