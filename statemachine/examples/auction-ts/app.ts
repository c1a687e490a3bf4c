// An auction: people sign up, offer things, and bid for them until a timer ends the sale.

import { type Context, configuration, onAnswer, query, refuse, request, service, sql, t, timer } from "replicator";

/** `mail_url` is the server that sends e-mails. */
const config = configuration({ mail_url: t.string.optional() });

const Count = t.int.min(0).max(2 ** 32 - 1);

const Lot = t
  .object("Lot", {
    number: Count,
    title: t.string,
    price: Count.doc("The highest bid, and who made it."),
    bidder: t.string.nullable(),
    ends_ms: t.int.doc("When the sale ends, in milliseconds since 1970."),
    is_over: t.boolean,
  })
  .doc("Something that is or was for sale.");

const set_address = request({ address: t.string }, (cx, { address }) => {
  sql`replace into address values (${caller(cx)}, ${address})`.run();
  sql`update rsm_accounts set codes = null where user = ${caller(cx)}`.run(); // They went to the old address.
}).doc("Sets the caller's e-mail address.");

const forgot_password = request({ name: t.string }, (cx, { name }) => {
  const user = cx.accounts.find(name) ?? refuse("there is no such account");
  mail(cx, user, `Set a new password with this code: ${cx.accounts.passwordCode(user, 3_600_000)}`);
}).doc("Mails a code to somebody who has forgotten the password.");

const offer = request({ title: t.string, seconds: Count }, (cx, { title, seconds }) => {
  caller(cx);
  if (title === "" || [...title].length > 100) refuse("a title has 1 to 100 letters");
  const lot = sql`select coalesce(max(number) + 1, 0) from lot`.one(Count);
  sql`insert into lot (number, title, ends_ms) values (${lot}, ${title}, ${Date.now() + seconds * 1000})`.run();
  cx.after(seconds * 1000, end, { lot });
}).doc("Offers something for sale.");

const bid = request({ lot: Count, amount: Count }, (cx, { lot, amount }) => {
  const [user, { title, price, is_over }] = [caller(cx), find(lot)];
  if (is_over) refuse(`the sale of ${title} is over`);
  if (amount <= price) refuse(`bid more than ${price}`);
  sql`update lot set price = ${amount}, bidder = ${user} where number = ${lot}`.run();
}).doc("Bids for a lot.");

const remind_me = request({ lot: Count }, (cx, { lot }) => {
  const user = caller(cx);
  cx.after(Math.max(0, find(lot).ends_ms - Date.now() - 60_000), remind, { lot, user });
}).doc("Mails the caller a minute before a sale ends.");

const lots = query({}, t.list(Lot), () => {
  return sql`select * from lot order by number desc limit 50`.all(Lot);
}).doc("The newest lots.");

const end = timer({ lot: Count }, (cx, { lot }) => {
  sql`update lot set is_over = true where number = ${lot}`.run();
});

const remind = timer({ lot: Count, user: t.string }, (cx, { lot, user }) => {
  mail(cx, user, `The sale of ${find(lot).title} ends in a minute.`);
});

const mailed = onAnswer({}, (cx, args, answer) => {
  if (!answer.ok) console.log(`an e-mail wasn't sent: ${answer.error}`);
});

function caller(cx: Context): string {
  return cx.user ?? refuse("log in first");
}

function find(lot: number) {
  return sql`select * from lot where number = ${lot}`.first(Lot) ?? refuse("there is no such lot");
}

function mail(cx: Context, user: string, text: string): void {
  const to = sql`select address from address where user = ${user}`.first(t.string);
  if (to === null) refuse("this account has no e-mail address");
  cx.fetch({ url: config().mail_url ?? "", json: { to, text } }, mailed, {});
}

export default service({
  app: "auction",
  version: "1.0.0",
  accounts: true,
  web: "../auction/web",
  methods: { set_address, forgot_password, offer, bid, remind_me, lots },
  timers: { end, remind, mailed },
});
