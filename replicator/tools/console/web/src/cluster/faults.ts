import { changeFaults, type FaultChange } from "../api";
import { type Action, useAction } from "../view/action";
import { updateFaults } from "./live";

/** Returns the action of a group of the demo's controls, and the function that starts it. */
export function useFaultAction(): [Action<void>, (change: FaultChange) => Promise<void>] {
  const action = useAction<void>();
  // The response is passed on only once it has arrived, so that it counts as newer than the polls sent meanwhile.
  return [action, (change) => action.start(async () => updateFaults(await changeFaults(change)))];
}
