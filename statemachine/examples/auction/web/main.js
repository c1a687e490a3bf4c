// `replicator dev` generates the client, and updates it when the service's methods change.
import { Accounts } from "./generated/accounts.js";
import { Auction } from "./generated/index.js";

const auction = new Auction(); // connects to the nodes that serve this page
const accounts = new Accounts(auction);
const [login, offer, logout, message, lots] = ["login", "offer", "logout", "message", "lots"].map((id) => document.getElementById(id));

/** Shows why an action fails. */
async function attempt(action) {
  message.textContent = "";
  await action().catch((error) => (message.textContent = error.message));
}

function onSubmit(form, action) {
  form.onsubmit = (event) => {
    event.preventDefault();
    attempt(() => action(Object.fromEntries(new FormData(form, event.submitter))));
  };
}

const logins = {
  logIn: ({ name, password }) => accounts.logIn(name, password),
  signUp: async ({ name, password, address }) => {
    await accounts.signUp(name, password);
    if (!address) return;
    await auction.set_address({ address });
    message.textContent = `Reminders go to ${address}.`;
  },
  forgot: async ({ name }) => {
    await auction.forgot_password({ name });
    message.textContent = "You get an e-mail with a code. Type it with your new password.";
  },
  setPassword: ({ name, password, code }) => accounts.setPassword(name, code, password),
};
onSubmit(login, (fields) => logins[fields.action](fields));
onSubmit(offer, ({ title, seconds }) => auction.offer({ title, seconds: Number(seconds) }));
logout.onclick = () => attempt(() => accounts.logOut());

auction.onState((state) => {
  if (state === "reload needed") location.reload(); // the module has a new page
});

accounts.watch((name) => {
  login.hidden = name !== null;
  offer.hidden = name === null;
});

auction.lots.watch((all) => {
  lots.replaceChildren(...all.map(shown));
});

function shown({ number, title, price, bidder, ends_ms, is_over }) {
  const item = document.createElement("li");
  const bid = bidder ? `${price} by ${bidder.replace("account:", "")}` : "no bid";
  item.textContent = `${title}: ${bid}, ${is_over ? "over" : `until ${new Date(ends_ms).toLocaleTimeString()} `}`;
  if (!is_over) {
    item.append(
      button(`Bid ${price + 1}`, () => auction.bid({ lot: number, amount: price + 1 })),
      button("Remind me", () => auction.remind_me({ lot: number })),
    );
  }
  return item;
}

function button(text, action) {
  const button = document.createElement("button");
  button.textContent = text;
  button.onclick = () => attempt(action);
  return button;
}
