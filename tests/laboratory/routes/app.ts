// The application as the routes of a service.
import { type RouteContext, request, service, sql, t } from "replicator";
import { api } from "./api.ts";

const Order = t.object("Order", {
  id: t.int,
  customer: t.int,
  item: t.string,
  cents: t.int,
  state: t.string,
  placed: t.string,
});

const add = request({ customer: t.int, item: t.string, cents: t.int }, t.int, (_, { customer, item, cents }) => {
  const placed = new Date().toISOString();
  return sql`insert into orders (customer, item, cents, state, placed)
             values (${customer}, ${item}, ${cents}, 'open', ${placed}) returning id`.one(t.int);
});

// The page's statement is written twice, because the build prepares only templates that are executed in place.
const app = api<RouteContext>({
  order: (id) => sql`select * from orders where id = ${id}`.first(Order),
  page: (customer) => sql`select * from orders where customer = ${customer} order by id limit 50`.all(Order),
  jsonPage: (customer) => sql`select * from orders where customer = ${customer} order by id limit 50`.json(Order),
  add: (order, cx) => cx.call(add, order),
});

export default service({ app: "orders", methods: {}, routes: { paths: ["/api"], fetch: app.fetch, methods: { add } } });
