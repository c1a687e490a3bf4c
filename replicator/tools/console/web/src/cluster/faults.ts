import { changeFaults, type FaultChange } from "../api";
import { type Action, useAction } from "../view/action";
import { updateFaults } from "./live";

/** Returns the action of a group of the demo's controls, and the function that starts it. */
export function useFaultAction(): [Action<void>, (change: FaultChange) => Promise<void>] {
  const action = useAction<void>();
  return [action, (change) => action.start(() => updateFaults(changeFaults(change)))];
}
