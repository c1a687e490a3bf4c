export function fieldsAreDefinedBeforeParameterProperties() {
  abstract class Row {
    abstract kind: string;
    constructor(columns: object) {
      Object.assign(this, columns);
    }
  }
  class Ticket extends Row {
    kind = "ticket";
    declare title: string;
    text?: string;
    constructor(readonly id: number) {
      super({ title: "printer", text: "burns" });
    }
  }
  return Object.entries(new Ticket(1));
}

export function decorators() {
  const seen: unknown[] = [];
  const note = (_: unknown, context: DecoratorContext) => {
    seen.push([context.kind, context.name]);
    context.addInitializer(() => void seen.push(context.name));
  };
  const twice = (method: () => number) => () => 2 * method();
  @note
  class Prices {
    @note static currency = "EUR";
    @note accessor rate = 3;
    @note private secret = 4;
    constructor(readonly extra: number) {}
    @note @twice base() {
      return 2;
    }
    total() {
      return this.base() + this.rate + this.secret + this.extra;
    }
  }
  return [new Prices(5).total(), Prices.name, Object.keys(new Prices(6)), seen];
}

export function resourcesAreDisposedInReverse() {
  const seen: string[] = [];
  const open = (name: string) => ({ name, [Symbol.dispose]: () => void seen.push(name) });
  {
    using first = open("first"),
      second = open("second");
    seen.push(first.name + second.name);
  }
  return seen;
}

export function metadataIsInherited() {
  Reflect.set(Symbol, "metadata", Symbol.for("Symbol.metadata"));
  const note = (_: unknown, { metadata, name }: ClassFieldDecoratorContext) => void (metadata[name] = true);
  class Row {
    @note id = 1;
  }
  class Ticket extends Row {
    @note title = "";
  }
  return [Ticket[Symbol.metadata]?.id, Ticket[Symbol.metadata]?.title, Row[Symbol.metadata]?.title];
}
