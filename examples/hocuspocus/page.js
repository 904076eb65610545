// Binds the page's text area to a note. `npm run build` bundles it with the stock client.
import { HocuspocusProvider, HocuspocusProviderWebsocket } from "@hocuspocus/provider";

const MESSAGE_TOO_BIG = 1009;

const { document, location, URLSearchParams } = globalThis;
const field = /** @type {HTMLInputElement} */ (document.querySelector("input"));
const area = /** @type {HTMLTextAreaElement} */ (document.querySelector("textarea"));
const status = /** @type {HTMLOutputElement} */ (document.querySelector("output"));

const name = new URLSearchParams(location.search).get("note") ?? "welcome";
field.value = name;
export const websocketProvider = new HocuspocusProviderWebsocket({
  // The name is in the URL too, because the router does not read messages.
  url: `${location.origin.replace("http", "ws")}/notes/${encodeURIComponent(name)}`,
  // After a move it would otherwise wait for a second.
  delay: 100,
  minDelay: 100,
  autoConnect: field.validity.valid,
});
export const provider = new HocuspocusProvider({
  name,
  websocketProvider,
  onSynced() {
    area.disabled = false;
    status.value = "connected";
  },
  onDisconnect({ event }) {
    status.value = "connecting";
    if (event.code !== MESSAGE_TOO_BIG) return;
    // The client would send the same edit again for ever, and no later one could be applied.
    websocketProvider.disconnect();
    area.readOnly = true;
    status.value = "not saved, because the edit is too large: copy your text, and reload";
  },
});
provider.attach();
if (!field.reportValidity()) status.value = "choose another name";

const text = provider.document.getText();

area.addEventListener("input", () => {
  // By code points, so that no edit splits an emoji.
  const [before, after] = [[...text.toString()], [...area.value]];
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head += 1;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  /** @param {string[]} letters */
  const middle = (letters) => letters.slice(head, letters.length - tail).join("");
  const start = before.slice(0, head).join("").length;
  provider.document.transact(() => {
    text.delete(start, middle(before).length);
    text.insert(start, middle(after));
  });
});

text.observe(({ delta, transaction }) => {
  if (transaction.local) return;
  // The selection stays at its letters when others type before it.
  const [start, end] = [area.selectionStart, area.selectionEnd].map((place) => {
    let index = 0;
    for (const { retain = 0, insert = "", delete: deleted = 0 } of delta) {
      const inserted = String(insert).length;
      if (index < place) place += inserted - Math.min(deleted, place - index);
      index += retain + inserted;
    }
    return place;
  });
  area.value = text.toString();
  area.setSelectionRange(start, end);
});
