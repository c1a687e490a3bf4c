// Functions for the console's test that find what a person would click or read. They run in the page, as the body of a
// function.

const seek = (selector, text) => [...document.querySelectorAll(selector)].find((one) => one.textContent.trim().startsWith(text) && !one.disabled);
const press = (text, selector = "button") => {
  const found = seek(selector, text);
  found?.click();
  return !!found;
};
const textOf = (selector) => document.querySelector(selector)?.textContent ?? "";
const primary = () => textOf(".node.primary strong");

const enter = (input, value) => {
  input.value = value;
  for (const kind of ["input", "change"]) input.dispatchEvent(new Event(kind, { bubbles: true }));
  return true;
};
const type = (field, text) => enter(seek("label", field).querySelector("input, select"), text);
const choose = (name, content) => {
  const files = new DataTransfer();
  files.items.add(new File([Uint8Array.from(atob(content), (byte) => byte.charCodeAt(0))], name));
  const input = document.querySelector("[type=file]");
  input.files = files.files;
  input.dispatchEvent(new Event("change"));
};

/** Opens the details of a node. Returns true once they are open. */
const details = (name) => textOf(".details h2") === name || (press(name, ".node .face") && false);

/** What the page says of the cluster. */
const view = () => ({
  title: textOf("h1"),
  roles: Object.fromEntries([...document.querySelectorAll(".node")].map((node) => [node.querySelector("strong").textContent, node.querySelector(".role").textContent])),
  flows: document.querySelectorAll(".flow").length,
  lies: [...lies],
});

/** What the page has shown at any time, although it can never be true in a demo. */
const lies = new Set();
new MutationObserver(() => {
  const { title, roles } = view();
  if (Object.values(roles).filter((role) => role === "primary").length > 1) lies.add("two primaries");
  if (title.includes("blank")) lies.add(title);
}).observe(document.body, { subtree: true, childList: true, characterData: true });

Object.assign(window, { seek, press, textOf, primary, enter, type, choose, details, view });
