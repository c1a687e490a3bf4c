// auction 1.0.0, as its module describes itself. Made by `replicator module client`: make it again rather than change it.

import { Cluster } from "./replicator.js";

export * from "./replicator.js";

export class Auction {
  constructor(endpoints, options) {
    this.cluster = new Cluster(endpoints, options);
    this.lots = this.cluster.reader("lots", {});
  }

  set_address(args, options) {
    return this.cluster.call("set_address", args, options);
  }

  forgot_password(args, options) {
    return this.cluster.call("forgot_password", args, options);
  }

  offer(args, options) {
    return this.cluster.call("offer", args, options);
  }

  bid(args, options) {
    return this.cluster.call("bid", args, options);
  }

  remind_me(args, options) {
    return this.cluster.call("remind_me", args, options);
  }

  onState(listener) {
    return this.cluster.onState(listener);
  }

  subscribe(topic, after) {
    return this.cluster.subscribe(topic, after);
  }
}
