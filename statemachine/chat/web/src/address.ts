// The addresses of this page. A proxy may serve it below a path, such as https://example.org/chat/.

const script = import.meta.url;

/** URL of the folder with the page's files. All built scripts are in the folder `assets` there. */
export const BASE = import.meta.env.DEV ? `${location.origin}/` : new URL("..", script).href;

/** Returns the URL of a route. The route is in the fragment, so that the page's files are found from every route. */
export const urlOf = (route: string) => (route === "/" ? BASE : `${BASE}#${route}`);

/** Returns the route in a URL. */
export const routeOf = ({ hash }: URL | Location) => (hash.startsWith("#/") ? hash.slice(1) : "/");
