// The SQL editor: CodeMirror in place of the text box, runs without a new page, the history, and the export of results.
"use strict";

{
  const HISTORY_MAX = 50;
  const [form, area, cancel, outcome] = ["editor", "run-sql", "cancel", "outcome"].map((id) => document.getElementById(id));
  const { EditorView, PostgreSQL, keymap, tags } = CodeMirror;

  // The browser keeps the text and the history for each user and branch, until the user signs out. It may refuse to.
  const stored = (name) => `${form.dataset.user} ${location.pathname} ${name}`;
  const load = (name) => {
    try {
      return JSON.parse(localStorage.getItem(stored(name)));
    } catch {
      return null;
    }
  };
  // Signing out in another tab removes the mark, and this tab then keeps nothing until the server knows its session again.
  const MARK = "signed-in";
  const save = (name, value) => {
    try {
      if (name === MARK || load(MARK)) localStorage.setItem(stored(name), JSON.stringify(value));
    } catch {
      outcome.textContent = "The browser has no room to keep the text and the history.";
    }
  };

  save(MARK, true);

  // A kept text must not run in another database, or as another role. If the choice is gone, the server refuses it.
  const choices = [form.elements.role, form.elements.database];
  const chosen = () => choices.map((select) => select.value);
  const choose = (values) => {
    choices.forEach((select, index) => {
      const value = values[index];
      if (![...select.options].some((option) => option.value === value)) select.add(new Option(value, value));
      select.value = value;
    });
    choices[0].closest("details").open ||= values.some(Boolean);
  };
  choose((area.value ? null : load("choices")) ?? chosen());
  // Tabs share the storage, so the text and the choices are only saved together.
  const saveText = () => {
    save("text", view.state.doc.toString());
    save("choices", chosen());
  };
  form.addEventListener("change", saveText);

  const fields = (action) => new URLSearchParams({ ...Object.fromEntries(new FormData(form)), do: action });

  const quoted = (name) => `"${name.replaceAll('"', '""')}"`;
  // Asking for the names wakes the endpoint, so it waits for the first completion. A run may change them.
  let names = null;
  const askForNames = async () => {
    const body = fields("names");
    body.delete("sql");
    const answer = await fetch(location.pathname, { method: "POST", body }).then((answer) => answer.json()).catch(() => null);
    const { schemas = {}, keywords = [] } = answer ?? {};
    // As in quote_ident(). CodeMirror would leave a column "user" bare, and Postgres would answer with the role's name.
    const option = (name, type) => {
      const apply = /^[a-z_][a-z\d_]*$/.test(name) && !keywords.includes(name) ? name : quoted(name);
      return { name, label: name, type, apply, ...(apply !== name && { displayLabel: apply }) };
    };
    // CodeMirror takes a dot in a name for a separator.
    const level = (object, inner) =>
      Object.fromEntries(Object.entries(object).map(([name, it]) => [name.replaceAll(".", "\\."), { self: option(name, "type"), children: inner(it) }]));
    const columnOptions = (columns) => columns.map((name) => option(name, "property"));
    const schema = level(schemas, (tables) => level(tables, columnOptions));
    const tables = Object.values(schemas).flatMap(Object.entries);
    return { tables, columnOptions, complete: CodeMirror.schemaCompletionSource({ schema, defaultSchema: "public", dialect: PostgreSQL }) };
  };
  const completeNames = async (context) => {
    const word = context.matchBefore(/[\w."]+/);
    if (!word && !context.explicit) return null;
    const { tables, columnOptions, complete } = await (names ??= askForNames());
    const found = complete(context);
    if (!found) return null;
    // After an opening quote, CodeMirror drops `apply`, and would not double the quotes in a name.
    const options = found.options.map((it) => (it.name && !it.apply ? { ...it, apply: quoted(it.name) } : it));
    if (/[."]/.test(word?.text ?? "")) return { ...found, options };
    // CodeMirror offers columns only after a dot. This adds those of the tables that the text mentions.
    const words = new Set(context.state.doc.toString().split(/\W+/));
    const columns = new Set(tables.flatMap(([table, columns]) => (words.has(table) ? columns : [])));
    return { ...found, options: [...options, ...columnOptions([...columns])] };
  };
  form.addEventListener("change", () => (names = null));

  // Chromium would keep the colours of the replaced text in a style attribute, which the Content-Security-Policy forbids.
  const replaceSelection = ({ inputType, data }, view) => {
    if (inputType !== "insertText" || view.state.selection.main.empty) return false;
    view.dispatch(view.state.replaceSelection(data), { userEvent: "input.type", scrollIntoView: true });
    return true;
  };

  // Only in a shadow root does CodeMirror add its styles in a way that the Content-Security-Policy allows.
  const host = Object.assign(document.createElement("div"), { className: "editor" });
  area.after(host);
  const root = host.attachShadow({ mode: "open", delegatesFocus: true });
  const view = new EditorView({
    root,
    parent: root,
    doc: area.value || (load("text") ?? ""),
    extensions: [
      keymap.of([{ key: "Mod-Enter", run: () => (form.requestSubmit(), true) }]),
      keymap.of([...CodeMirror.closeBracketsKeymap, ...CodeMirror.defaultKeymap, ...CodeMirror.historyKeymap]),
      CodeMirror.history(),
      CodeMirror.lineNumbers(),
      CodeMirror.closeBrackets(),
      CodeMirror.bracketMatching(),
      CodeMirror.autocompletion({ override: [completeNames, CodeMirror.keywordCompletionSource(PostgreSQL)], icons: false }),
      PostgreSQL.language,
      CodeMirror.syntaxHighlighting(
        CodeMirror.HighlightStyle.define([
          { tag: [tags.keyword, tags.typeName, tags.bool, tags.null], color: "var(--accent)" },
          { tag: [tags.string, tags.number], color: "var(--good)" },
          { tag: tags.comment, color: "var(--quiet)", fontStyle: "italic" },
        ]),
      ),
      EditorView.lineWrapping,
      EditorView.domEventHandlers({ beforeinput: replaceSelection }),
      EditorView.contentAttributes.of({ "aria-label": "Statements", tabindex: "0" }),
      EditorView.updateListener.of((update) => update.docChanged && saveText()),
      EditorView.theme({
        "&": { maxHeight: "60vh", fontSize: ".875rem" },
        "&.cm-focused": { outline: "none" },
        ".cm-scroller": { fontFamily: "ui-monospace, monospace" },
        ".cm-content, .cm-gutter": { minHeight: "12rem" },
        ".cm-content": { caretColor: "var(--text)" },
        ".cm-gutters, .cm-tooltip": { background: "var(--tint)", color: "var(--quiet)", borderColor: "var(--line)" },
        ".cm-tooltip-autocomplete ul li[aria-selected]": { background: "var(--accent)", color: "var(--on-accent)" },
      }),
    ],
  });
  Object.assign(area, { hidden: true, required: false });
  area.labels[0].addEventListener("click", () => view.focus());
  view.focus();

  const showHistory = () => {
    const item = ({ sql, at, login = ["", ""] }) => {
      const [entry, button, time] = ["li", "button", "small"].map((name) => document.createElement(name));
      Object.assign(button, { type: "button", className: "plain", textContent: sql.length > 200 ? `${sql.slice(0, 200)}…` : sql });
      button.addEventListener("click", () => {
        choose(login);
        names = null;
        view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert: sql } });
        view.focus();
      });
      time.textContent = [new Date(at).toLocaleString("sv-SE"), ...login].filter(Boolean).join(" · ");
      entry.append(button, time);
      return entry;
    };
    const [history, entries] = [document.getElementById("history"), load("history") ?? []];
    history.hidden = entries.length === 0;
    history.querySelector("ul").replaceChildren(...entries.map(item));
  };
  showHistory();

  const request = new XMLHttpRequest();
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    CodeMirror.closeCompletion(view);
    const { from, to } = view.state.selection.main;
    const sql = from < to ? view.state.sliceDoc(from, to) : view.state.doc.toString();
    if (!cancel.hidden || !sql.trim()) return;
    const body = fields(event.submitter?.value ?? "run");
    body.set("sql", sql);
    request.open("POST", location.pathname);
    request.responseType = "document";
    request.send(body);
    cancel.hidden = false;
    outcome.textContent = "Running…";
    document.getElementById("results").replaceChildren();
    save("history", [{ sql, at: Date.now(), login: chosen() }, ...(load("history") ?? []).filter((it) => it.sql !== sql)].slice(0, HISTORY_MAX));
    showHistory();
  });
  // The server cancels a statement when its client hangs up.
  cancel.addEventListener("click", () => {
    request.abort();
    view.focus();
  });
  request.addEventListener("loadend", () => {
    [cancel.hidden, names] = [true, null];
    const page = request.response;
    const results = page?.getElementById("results");
    if (results) {
      save(MARK, true);
      outcome.textContent = page.getElementById("outcome").textContent;
      results.querySelectorAll("[data-export]").forEach((button) => (button.hidden = false));
      document.getElementById("results").replaceWith(results);
    } else if (page) {
      outcome.textContent = page.querySelector(".problem")?.textContent ?? "Nothing ran, because your session has ended. Sign in again in another tab.";
    } else {
      outcome.textContent = "Cancelled, or the connection was lost. The statements may still have committed: check before you run them again.";
    }
  });

  // As in COPY's CSV, NULL is an empty field without quotes. An apostrophe keeps a spreadsheet from running a text as a formula.
  const csvField = (value) => {
    if (value === null) return "";
    const isFormula = /^[=+\-@\t\r]/.test(value) && Number.isNaN(Number(value));
    return `"${isFormula ? "'" : ""}${value.replaceAll('"', '""')}"`;
  };
  document.addEventListener("click", ({ target }) => {
    const format = target.closest("[data-export]")?.dataset.export;
    if (!format) return;
    const { columns, rows } = JSON.parse(target.closest("[data-result]").dataset.result);
    const text = format === "csv" ? [columns, ...rows].map((row) => `${row.map(csvField).join(",")}\r\n`).join("") : JSON.stringify({ columns, rows });
    const href = URL.createObjectURL(new Blob([text]));
    Object.assign(document.createElement("a"), { href, download: `result.${format}` }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  });
}
