// The service of the checks of accounts.
import { query, service, t } from "replicator";

export default service({ app: "club", accounts: true, methods: { me: query({}, t.string, (cx) => cx.user ?? "") } });
