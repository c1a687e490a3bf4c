// The bank of src/lib.rs in TypeScript, with the same tables and statements. `laboratory compare --against postgres`
// contains this file, and builds it.
import { SqlError, query, refuse, request, service, sql, t } from "replicator";

const FIRST_ACCOUNTS = 100_000;
const FIRST_BALANCE = 1_000_000_000;

function init() {
  sql`with recursive n (i) as (select 0 union all select i + 1 from n limit 1000)
      insert into account select 1000 * high.i + low.i, ${FIRST_BALANCE} from n as high cross join n as low
      limit ${FIRST_ACCOUNTS}`.run();
}

function book(account: number, change: number) {
  try {
    const changed = sql`update account set balance = balance + ${change} where id = ${account}`.run();
    if (changed !== 1) refuse(`there is no account ${account}`);
  } catch (error) {
    if (error instanceof SqlError && error.isConstraint) refuse("not enough money");
    throw error;
  }
}

const transfer = request({ from: t.int, to: t.int, amount: t.int.min(0) }, (_, { from, to, amount }) => {
  book(from, -amount);
  book(to, amount);
}).doc("Moves money from one account to another.");

const balance = query({ account: t.int }, t.int.nullable(), (_, { account }) => {
  return sql`select balance from account where id = ${account}`.first(t.int);
}).doc("The money in an account, if it exists.");

const Account = t.object("Account", { id: t.int, balance: t.int });

const page = query({ first: t.int }, t.list(Account), (_, { first }) => {
  return sql`select id, balance from account where id >= ${first} order by id limit 50`.all(Account);
}).doc("The 50 accounts from `first` on.");

const total = query({}, t.int, () => {
  return sql`select coalesce(sum(balance), 0) from account`.one(t.int);
}).doc("The money in all accounts.");

export default service({ app: "bank", init, methods: { transfer, balance, page, total } });
