// The JSON of the server. Each type has its documentation at the Rust type of the same name.

/** Microseconds of cluster time since the server has started. */
type At = number;
type Tone = "good" | "warning" | "bad" | "unknown";
type Flow = "whole" | "unknown" | "slow" | "cut" | "down";

interface Parts {
  status: Status;
  control: Control;
  workers: Workers;
  drawing: Drawing;
  events: { at: At; text: string; is_major: boolean }[];
  trace: TraceRow[];
  lab: OpenLab | null;
  catalogue: Catalogue;
  jobs: Job[];
}

interface Status {
  cluster: string;
  absence: Absence | null;
  dilation: number;
  is_blind: boolean;
  has_open_lab: boolean;
  busy_with: string | null;
  sends_test_writes: boolean;
  cluster_offers: Offer[];
  lab_offers: Offer[];
}

interface Absence {
  heading: string;
  detail: string | null;
  hint: string | null;
}

interface Scene {
  control: Control;
  workers: Workers;
}

interface Control {
  headline: { tone: Tone; text: string };
  cards: Card[];
  links: (Link & { ends: [string, string] })[];
  problems: string[];
}

interface Workers {
  cards: Card[];
  homeless: PodSummary[];
  caveat: string | null;
}

interface Link {
  out: Flow;
  back: Flow;
}

interface Card {
  name: string;
  power: string | null;
  member: Member | null;
  components: Component[];
  address: string | null;
  kubelet: Kubelet | null;
  faults: string[];
  trouble: string | null;
}

interface Member {
  role: string;
  term: number | null;
  lag: number | null;
  alarms: string[];
}

interface Component {
  unit: string;
  label: string;
  tone: Tone;
  state: string;
  holds_lease: boolean;
}

interface Kubelet {
  is_ready: boolean | null;
  pods: PodSummary[];
  is_in_doubt: boolean;
  to_api: Link;
  to_peers: Link;
}

interface PodSummary {
  namespace: string;
  name: string;
  stage: "ready" | "unready" | "ending";
  state: string;
}

interface Drawing {
  from: At;
  to: At;
  now: At;
  svg: string;
}

interface TraceRow {
  at: At;
  revision: number;
  key: string;
  writer: string;
  object: string;
  change: string;
}

interface OpenLab {
  heading: string;
  story: string | null;
  shop: string | null;
  step: string | null;
  tasks: { why: string; commands: string[] }[];
  hints: string[];
  progress: string;
  debrief: string | null;
}

interface Catalogue {
  labs: { name: string; title: string; section: string; standing: string; is_solved: boolean }[];
  drills: { name: string; title: string; story: string }[];
  reports: { run: string; address: string }[];
}

interface Job {
  id: number;
  command: string;
  lines: string[];
  outcome: "running" | "done" | "not-passed" | "interrupted" | "failed";
}

type Subject =
  | { kind: "cluster" | "snapshots" | "labs" }
  | { kind: "node" | "api-link" | "peer-link"; node: string }
  | { kind: "component"; node: string; unit: string }
  | { kind: "pod"; namespace: string; name: string }
  | { kind: "member-link"; ends: [string, string] }
  | { kind: "lab" | "drill"; name: string };

interface Offer {
  label: string;
  command: string;
  question: string | null;
  is_repair: boolean;
}

interface Directory {
  entries: { path: string; keys: number | null }[];
  left_out: number;
}

/** The request and the answer of each route below `/api/`. */
interface Routes {
  menu: [Subject, { offers: Offer[]; note: string | null }];
  run: [{ subject: Subject; command: string; confirmed: string | null }, null];
  interrupt: [number, null];
  "test-writes": [boolean, null];
  moment: [At, Scene | null];
  keys: [string, { directory: Directory; is_current: boolean }];
  key: [{ key: string; history: boolean }, { command: string; text: string }];
}
