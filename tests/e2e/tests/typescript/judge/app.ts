// Runs the statements of judge.py, and goes on after their errors.
import { Refusal, SqlError, query, request, service, sql, t } from "replicator";

/** Returns the rows of a statement, or its error. For a loop, returns each row with the outcome of the loop's body. */
function outcome(statement: string): unknown {
  const [outer, body] = statement.split(" => ");
  try {
    const rows = sql.unsafe(outer).arrays();
    return body ? rows.map((row) => [...row, outcome(body.replaceAll("@", String(row[0])))]) : rows;
  } catch (error) {
    if (error instanceof SqlError) return error.message;
    throw error;
  }
}

const Statements = { statements: t.list(t.string) };

export default service({
  app: "judge",
  methods: {
    read: query(Statements, t.string, (_, { statements }) => JSON.stringify(statements.map(outcome))),
    write: request(Statements, t.string, (_, { statements }) => JSON.stringify(statements.map(outcome))),
    refuse: request(Statements, t.string, (_, { statements }) => {
      statements.forEach(outcome);
      throw new Refusal("undone");
    }),
  },
});
