/** Opens the port on which other pods ask for rooms. Call it once in a process. */
export function createRooms<State>(options: Options<State>): Promise<Rooms<State>>;

/** A store over a `pg.Pool`. Makes the table, by default `slotmesh_rooms`, if it is missing. */
export function postgresStore(client: PostgresClient, table?: string): Promise<Store>;

/** A store over `ioredis` or `redis`. Each room is a hash, by default named `room:KEY`. */
export function valkeyStore(client: IoredisClient | NodeRedisClient, prefix?: string): Store;

export interface Options<State> {
  store: Store;
  /**
   * Makes a room's state from what was saved; `data` is null for a new room, which is saved before
   * anybody gets it. If a library edits the state, and not `Room.change`, call `changed` for each
   * edit before anybody is told of it. After 60 s the load counts as failed, and what it returns
   * later goes to `unload`.
   */
  load(data: Uint8Array | null, key: string, changed: () => void): State | Promise<State>;
  /** What to save. A string is stored as UTF-8. It must not be async. */
  serialize(state: NoInfer<State>): Uint8Array | string;
  /**
   * Frees what `load` has made, after the last save, but not after a `load` that has thrown. If it
   * is async, `close` and this process's next load of the key wait for it, for up to 60 s. Other
   * pods do not.
   */
  unload?(state: NoInfer<State>): unknown;
  /**
   * Hears of all that fails in the background, and is not awaited. While a room's saves keep
   * failing, it hears of that every 30 s. By default `console.error`, with a rate limit.
   */
  onError?(error: RoomError): void;
  /**
   * Time between two saves of a room that has changed. By default 2. If no save succeeds within
   * 10 s after one was due, the room is released, and cannot be opened until one does.
   */
  saveSeconds?: number;
  /** Most rooms in this process. By default 10,000. */
  maxRooms?: number;
  /** The IP address at which other pods reach this one. By default `POD_IP`, or else loopback. */
  host?: string;
  /** By default 7410, or a free port if neither `host` nor `POD_IP` is set. */
  port?: number;
}

export interface Rooms<State> {
  /**
   * Begins a use of a room, and loads the room if this process does not hold it.
   *
   * @param request Has the router's headers.
   * @param connection The socket before an upgrade, or the response to a plain request. The use
   *   ends when that closes. Without one, call `Room.leave`.
   * @throws {RoomError} Respond with 503, and let the client try again.
   */
  open(key: string, request?: RoutedRequest, connection?: Connection): Promise<Room<State>>;
  /**
   * Releases the room's users, in whichever pod they are, and removes its data from the store. The
   * next `open` makes a new room.
   *
   * @throws {RoomError} The room may or may not be deleted: call it again.
   */
  delete(key: string): Promise<void>;
  /**
   * Releases and saves all rooms, empties their claims in the store, and then closes the port.
   *
   * @throws {RoomError} `Unsaved`, if that takes longer than `seconds`, by default 25.
   */
  close(seconds?: number): Promise<void>;
}

/** One use of a room. All uses of a key share one state. */
export interface Room<State> {
  readonly state: State;
  /**
   * Runs `edit`, which must not be async, and has the room saved. Returns false without running it
   * if the room is being released or this use has ended: the edit is then not accepted, and
   * neither is a later one until you open the room again.
   */
  change(edit: (state: State) => void): boolean;
  /**
   * Saves the room without waiting for `saveSeconds`, and resolves once the store has all edits
   * that were accepted before the call. Calls that come during a save share the next one.
   *
   * @throws {RoomError} `Unsaved`: after 12 s, if the room was lost or deleted first, or if
   *   `change` has refused an edit of this use. An accepted edit is not undone, and may be saved
   *   later.
   */
  saved(): Promise<void>;
  /**
   * Calls `listener` before the last save, and does not await it. Close the connection there. If a
   * save is overdue and this use has no listener, its socket or streaming response is destroyed.
   */
  onRelease(listener: () => void): void;
  /** Ends this use. */
  leave(): void;
}

export interface RoomError extends Error {
  code: ErrorCode;
  /** Missing if the error is about no single room. */
  key?: string;
  /** With `Lost`: the whole room, with the edits that the store has refused. */
  data?: Uint8Array;
}

export type ErrorCode =
  // Thrown.
  | "BadOption" | "BadKey" | "Closed" | "Overloaded" | "Left" | "Busy" | "LoadFailed" | "Unsaved"
  | "Moved" | "DeleteFailed"
  // Passed to `onError`.
  | "SaveFailed" | "SaveSlow" | "SaveOverdue" | "Forced" | "Lost" | "LateChange" | "CallbackFailed"
  | "PortFailed";

/** Each call is atomic, and sees all earlier ones: never read from a replica. */
export interface Store {
  /**
   * If the key's holder is empty or `from`, sets it to `to` and its version to 0. Returns the
   * holder afterwards. A new key has an empty holder.
   */
  claim(key: string, from: string, to: string): Promise<string>;
  /** A store that can forget writes in a failover may call `offer` before it returns. */
  load(key: string, offer?: (reclaim: Reclaim) => void): Promise<Uint8Array | null>;
  /** Writes only if the holder is `claim` and its version is not higher. Returns whether it did. */
  save(key: string, claim: string, version: number, data: Uint8Array): Promise<boolean>;
  /**
   * Removes data and holder, only if the holder is `claim`. Returns whether it did. Only
   * `Rooms.delete` needs it.
   */
  delete?(key: string, claim: string): Promise<boolean>;
}

/**
 * Called after a refused save, and before a saved copy is let go. If the store has failed over
 * since the load, nobody else has saved or deleted the room, and its holder is empty, `claim` or
 * `predecessor`, makes `claim` the holder. Returns whether it did; the copy then saves again.
 */
export type Reclaim = (claim: string, predecessor: string) => Promise<boolean>;

/** A request of `node:http`, or of the Fetch API. */
export interface RoutedRequest {
  headers: Record<string, string | string[] | undefined> | { get(name: string): string | null };
}

/** A socket or a response of Node.js: neither a WebSocket nor Fastify's `reply`. */
export interface Connection {
  readonly destroyed: boolean;
  readonly readableEnded?: boolean;
  readonly writableEnded?: boolean;
  readonly headersSent?: boolean;
  destroy?(): unknown;
  on(event: "close" | "end", listener: () => void): unknown;
  off(event: "close" | "end", listener: () => void): unknown;
}

export interface PostgresClient {
  query(text: string, values: unknown[]): Promise<{ rows: any[] }>;
}

export interface IoredisClient {
  callBuffer(command: string, ...values: any[]): Promise<unknown>;
  evalBuffer?(...values: any[]): Promise<unknown>;
}

/** Version 5 or later. */
export interface NodeRedisClient {
  withTypeMapping(mapping: any): { eval(script: string, options: any): Promise<unknown> };
}
