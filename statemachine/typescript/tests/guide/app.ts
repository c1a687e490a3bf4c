// The service that the guide's pages on timers, fetches, webhooks, users and live queries quote.
// `statemachine/service/tests/service/guide.rs` has it in Rust.

import { onAnswer, query, refuse, request, service, sql, t, timer, webhook } from "replicator";

const Offer = t.object("Offer", { price: t.int.min(0), seat: t.string });

const offer = request(Offer.fields, (cx, { price, seat }) => {
  sql`replace into offer values (${price}, ${seat})`.run();
  cx.at("02:00 Europe/Berlin", cleanUp, {});
});

const cleanUp = timer({}, () => sql`delete from offer`.run());

const cheapest = query({ after: Offer.optional(), until: Offer.optional() }, t.list(Offer), (cx, { after, until }) => {
  const { price, seat } = after ?? { price: -1, seat: "" }; // before the first offer
  const offers = sql`select * from offer where (price, seat) > (${price}, ${seat})`;
  if (!until) return sql`${offers} order by price, seat limit 50`.all(Offer);
  return sql`${offers} and (price, seat) <= (${until.price}, ${until.seat}) order by price, seat`.all(Offer);
});

const book = request({ seat: t.string }, (cx, { seat }) => {
  const user = cx.user ?? refuse("log in first");
  sql`replace into booking (seat, holder) values (${seat}, ${user})`.run();
  cx.after(15 * 60_000, release, { seat });
});

const release = timer({ seat: t.string }, (cx, { seat }) => {
  sql`delete from booking where seat = ${seat} and not is_paid`.run();
});

const pay = request({ seat: t.string, to: t.string }, (cx, { seat, to }) => {
  sql`update booking set is_paid = true where seat = ${seat}`.run();
  const mail = {
    url: "https://mail.example/send",
    headers: { authorization: "Bearer {secret:mail}" },
    json: { to, text: `Your seat is ${seat}.` },
  };
  cx.fetch(mail, mailed, { seat });
});

const mailed = onAnswer({ seat: t.string }, (cx, { seat }, answer) => {
  if (!answer.ok) console.log(`no ticket for ${seat}: ${answer.error}`);
});

const slack_command = webhook((cx, hook) => {
  const seat = hook.field("text") || refuse("which seat?");
  return { json: { text: status(seat) } };
});

const message = webhook(
  (cx, hook) => {
    if (hook.method === "GET") return hook.parameter("hub.challenge") ?? "";
    if (!hook.isSigned) refuse({ status: 401, body: "the signature is missing" });
    return "thanks";
  },
  { unsigned: true },
);

const addToCart = request({ item: t.string }, (cx, { item }) => {
  const owner = cx.user ?? cx.visitor ?? refuse("this browser has no login secret");
  sql`insert into cart values (${owner}, ${item})`.run();
});

function status(seat: string): string {
  return sql`select 1 from booking where seat = ${seat}`.first() ? "taken" : "free";
}

export default service({
  app: "hall",
  methods: { offer, cheapest, book, pay, addToCart },
  timers: { release, cleanUp, mailed },
  webhooks: { slack_command, message },
  loggedIn(cx, { name, email, isEmailVerified, scopes }) {
    if (scopes) return;
    sql`replace into profile values (${cx.user}, ${name}, ${isEmailVerified ? email : null})`.run();
  },
  topics: (cx, topic) => topic === "seats" || (cx.user !== null && topic === `messages/${cx.user}`),
});
