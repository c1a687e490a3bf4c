/**
 * Accounts with passwords, for pages of a service with `#[service(accounts = …)]`. The password never leaves the
 * browser.
 *
 * If the service refuses a call, for example because the password is wrong, the method throws `Refused` with the
 * reason.
 */

import type { Cluster, Integer } from "./replicator.js";

/** A login of the account, which belongs to one browser. */
export interface Login {
  /** Id of the login, for `endLogin`. It isn't a secret: nobody can log in with it. */
  login: string;
  /** Description of the browser, such as `Firefox on Linux`. */
  device: string;
  /** Time of the login, in milliseconds since 1970. */
  since: Integer;
  /** Whether this is the login of the current browser. */
  isThis: boolean;
}

export declare class Accounts {
  /** `service`: the generated client of the service. */
  constructor(service: { readonly cluster: Cluster });
  /**
   * Calls `show` with the name of the account that is logged in, or null if none is: now, and after each change.
   * Returns a function that ends this.
   */
  watch(show: (name: string | null) => void): () => void;
  /** Creates an account, and logs in to it. */
  signUp(name: string, password: string): Promise<void>;
  logIn(name: string, password: string): Promise<void>;
  logOut(): Promise<void>;
  /** Changes the password of the logged-in account, and ends its other logins. */
  changePassword(old: string, next: string): Promise<void>;
  /**
   * Sets a new password for an account whose owner has forgotten the old one, ends its logins, and logs in. `code` is a
   * one-time code, which the service has created by `Accounts::password_code`.
   */
  setPassword(name: string, code: string, password: string): Promise<void>;
  /** Deletes the logged-in account. */
  delete(password: string): Promise<void>;
  logins(): Promise<Login[]>;
  endLogin(login: string): Promise<void>;
}
