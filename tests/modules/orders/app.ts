// The service of `laboratory tables`, which contains the files of this folder, and builds them.
import { query, request, service, sql, t } from "replicator";

const Order = t.object("Order", {
  id: t.int,
  customer: t.int,
  cents: t.int,
  state: t.string,
  note: t.string,
  at: t.int,
});

const order = request({ customer: t.int, cents: t.int }, (_, { customer, cents }) => {
  sql`insert into orders (customer, cents) values (${customer}, ${cents})`.run();
});

const latest = query({ customer: t.int }, t.list(Order), (_, { customer }) => {
  return sql`select * from orders where customer = ${customer} order by id desc limit 20`.all(Order);
}).doc("A customer's orders, newest first.");

const page = query({ first: t.int, rows: t.int }, t.list(Order), (_, { first, rows }) => {
  return sql`select * from orders where id >= ${first} order by id limit ${rows}`.all(Order);
});

const fixed = query({ id: t.int }, t.int, (_, { id }) => {
  return sql`select cents from orders where id = ${id}`.one(t.int);
}).doc("An order's amount, by a statement that the build knows.");

const built = query({ id: t.int }, t.int, (_, { id }) => {
  return sql`select cents as amount from orders where ${sql`id = ${id}`}`.one(t.int);
}).doc("An order's amount, by a statement that is assembled in each call.");

export default service({ app: "orders", methods: { order, latest, page, fixed, built } });
