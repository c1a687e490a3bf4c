/** Returns the name of the error that `action` must throw. Messages differ between engines. */
export function thrown(action: () => unknown) {
  try {
    action();
  } catch (error) {
    return (error as Error).name;
  }
  throw new Error(`no error from ${action}`);
}
