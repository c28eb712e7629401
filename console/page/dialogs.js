// Questions and notices.

import { html, nothing, render } from "./vendor/lit-html.js";
import { badge } from "./format.js";

const NOTICE_MS = 6_000;
let noticeTimer;

/** Shows the result of a request. An error stays until the next notice, or until it is closed. */
export function notify(text, isError = false) {
  const notice = document.getElementById("notice");
  const close = () => render(nothing, notice);
  clearTimeout(noticeTimer);
  if (!isError) noticeTimer = setTimeout(close, NOTICE_MS);
  render(
    isError
      ? html`<p>${badge("error", "Failed")} ${text} <button @click=${close}>Close</button></p>`
      : html`<p>${text}</p>`,
    notice,
  );
}

/** Returns whether the operator agrees. The focus starts on the button that cancels. */
export function confirm({ title, text, verb, isDestructive }) {
  const dialog = document.getElementById("confirm");
  render(
    html`<h2 id="confirm-title">${title}</h2>
      <p id="confirm-text">${text}</p>
      <div class="buttons">
        <button autofocus @click=${() => dialog.close()}>Cancel</button>
        <button class="primary ${isDestructive ? "danger" : ""}"
          @click=${() => dialog.close("yes")}>${verb}</button>
      </div>`,
    dialog,
  );
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    // The `close` event of the previous question can arrive after this question has opened.
    dialog.onclose = () => dialog.open || resolve(dialog.returnValue === "yes");
  });
}

/**
 * Lets the operator edit `json`, and passes it to `submit`. A failure shows below the text, which
 * stays. The dialog shows the result of `submit`, and closes if there is none.
 */
export function edit({ title, text, verb, json, submit }) {
  const dialog = document.getElementById("editor");
  const draw = ({ isBusy = false, error, result } = {}) =>
    render(
      html`<form @submit=${send}>
        <h2 id="editor-title">${title}</h2>
        <p>${text}</p>
        <textarea name="json" aria-label="JSON" spellcheck="false" autofocus></textarea>
        <div role="alert">${error ? html`<p class="problem error">${error}</p>` : result}</div>
        <div class="buttons">
          <button type="button" @click=${() => dialog.close()}>Close</button>
          <button class="primary" ?disabled=${isBusy}>${verb}</button>
        </div>
      </form>`,
      dialog,
    );
  const send = async (event) => {
    event.preventDefault();
    draw({ isBusy: true });
    const outcome = await submit(field.value).then(
      (result) => ({ result }),
      (error) => ({ error: error.message }),
    );
    if (!field.isConnected || !dialog.open) return outcome.error && notify(outcome.error, true);
    if (outcome.result || outcome.error) draw(outcome);
    else dialog.close();
  };
  render(nothing, dialog);
  draw();
  const field = dialog.querySelector("textarea");
  field.value = json;
  field.rows = Math.min(json.split("\n").length + 1, 22);
  dialog.showModal();
}

/** Reports an action that has failed for some entities. Each remark is a name and a text. */
export function showFailures({ title, remarks }) {
  const dialog = document.getElementById("result");
  const row = ([name, text]) => html`<tr><td><b>${name}</b></td><td>${text}</td></tr>`;
  render(nothing, document.getElementById("notice"));
  render(
    html`<h2 id="result-title">${badge("error", title)}</h2>
      <table><tbody>${remarks.map(row)}</tbody></table>
      <div class="buttons"><button @click=${() => dialog.close()}>Close</button></div>`,
    dialog,
  );
  dialog.showModal();
}

/** Returns the token that the operator enters, or `null` after a cancel. */
export function askToken({ error, canCancel }) {
  const dialog = document.getElementById("login");
  return new Promise((resolve) => {
    const cancel = () => dialog.close();
    const submit = (event) => {
      event.preventDefault();
      resolve(event.target.elements.token.value.trim());
      event.target.reset();
      dialog.onclose = null;
      dialog.close();
    };
    render(
      html`<form @submit=${submit}>
        <h2 id="login-title">${canCancel ? "Change the token" : "This console needs a token"}</h2>
        <p>${error ? badge("error", error) : "Only this tab keeps it."}</p>
        <label>Token <input name="token" type="password" autocomplete="off" required></label>
        <div class="buttons">
          ${canCancel ? html`<button type="button" @click=${cancel}>Cancel</button>` : nothing}
          <button class="primary">Connect</button>
        </div>
      </form>`,
      dialog,
    );
    // The page has no data without a token. A late `close` event can find the dialog open.
    dialog.onclose = () => dialog.open || (canCancel ? resolve(null) : dialog.showModal());
    dialog.showModal();
  });
}
