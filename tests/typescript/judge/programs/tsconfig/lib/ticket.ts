const marked = <T extends object>(base: T) => new Proxy(base, { construct: () => ({ isMarked: true }) });

@marked
export default class Ticket {
  static first = new Ticket();
  static open = () => new Ticket();
}
