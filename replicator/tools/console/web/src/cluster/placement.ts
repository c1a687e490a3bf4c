// Describes where a node is: its distance from the others, and the role that the operator has given it.

import { seconds } from "../view/units";
import type { AgreedNode } from "./agreement";
import type { NodeStatus } from "./status";

/** Empty for an ordinary member. */
export const describePlacement = ({ member }: AgreedNode) =>
  member?.never_votes ? "no vote" : member?.prefer_primary ? "preferred" : "";

export const describeRoundTrips = ({ round_trips }: NodeStatus) =>
  round_trips.map(({ node_id, round_trip_us }) => `${node_id} ${seconds(round_trip_us / 1e6)}`).join(", ");
