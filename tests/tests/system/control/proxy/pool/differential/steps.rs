//! Makes the random steps of the differential test. No step can wait for another client, so all answers are determined.

use super::super::client::{FLUSH, SYNC, bind, execute, message, parse, query};

pub const SCHEMA: &str = "drop schema if exists public, other cascade; create schema public; create schema other;
    create table t (client int, n serial, v text) with (autovacuum_enabled = off);
    create table other.t (client int, n int generated always as identity, v text) with (autovacuum_enabled = off);
    create table wide as select 1 as a;
    create sequence cached cache 4;
    create function set_zone(zone text) returns text language plpgsql as $$ begin return set_config('timezone', zone, false); end $$;
    create function with_clause() returns text set app.clause = 'x' language sql as $$ select current_setting('app.clause') $$;
    grant all on schema public, other to public; grant all on t, other.t, wide to public; alter role app reset all";

/// `{a/b}` is one of these texts, `#` a small number, and `@` the client's number.
const SQL: &[(u64, &str)] = &[
    (6, "{begin/begin/begin isolation level repeatable read/begin read only/savepoint a/rollback to a}"),
    (12, "{commit/commit/rollback}"),
    (4, "set {/local} timezone = '{UTC/Japan/-7/CET}'"),
    (2, "set {/local} datestyle = '{German/SQL, DMY/ISO/YMD}'"),
    (2, "set {intervalstyle = iso_8601/extra_float_digits = -#/bytea_output = escape/cpu_tuple_cost = 0.12345678#}"),
    (2, "set {work_mem = '#0MB'/application_name = 'x#'/client_min_messages = warning/enable_seqscan = off}"),
    (3, "set {/local} search_path = {other, public/public/''}"),
    (4, "set {/local} app.{a/b/C} = '#'"),
    (1, "set {client_encoding = {LATIN1/UTF8}/standard_conforming_strings = {on/off}}"),
    (2, "{set role pg_database_owner/reset role/reset role/set session authorization pg_monitor/reset session authorization}"),
    (1, "set session characteristics as transaction {read only/read write/read write/isolation level repeatable read}"),
    (3, "reset {all/timezone/datestyle/search_path/app.a/work_mem}"),
    (2, "select {set_config('app.b', '#', {true/false})/public.set_zone('Iran')/public.with_clause()}"),
    (8, "select to_timestamp(86400), make_interval(mins => 90), 1 / 3::float8, 'a'::bytea, current_user, session_user, chr(233)"),
    (6, "select current_setting('app.a', true), current_setting('app.b', true), current_setting('app.c', true)"),
    (1, "select current_setting('app.clause', true), current_setting('transaction_isolation')"),
    (4, "select name, setting, source, reset_val from pg_settings where source in ('session', 'client', 'user') order by 1"),
    (5, "insert into t (client, v) values (@, 'v#') returning n"),
    (2, "{update t set v = '#'/delete from t} where client = @ and n % 3 = 0"),
    (4, "select count(*), max(n) from t"),
    (3, "select {nextval('public.cached')/nextval('public.cached'), nextval('public.t_n_seq')/setval('public.t_n_seq', #00)}"),
    (6, "select {lastval()/lastval()/currval('public.cached')/currval('public.t_n_seq')/currval('other.t_n_seq')}"),
    (3, "select * from public.wide"),
    (3, "select pg_try_advisory_{lock/lock_shared/xact_lock}(#)"),
    (4, "select pg_advisory_{unlock(#)/unlock_shared(#)/unlock_all()/unlock_all()}"),
    (1, "listen c#"),
    (2, "unlisten {*/*/c#}"),
    (3, "{notify c#, 'from @'/select pg_listening_channels()}"),
    (1, "create temp table tmp {/on commit drop} as select @"),
    (3, "{select * from tmp/drop table tmp/drop table tmp}"),
    (1, "declare c cursor with hold for select generate_series(@, 9)"),
    (3, "{fetch 2 from c/close c/close all/select name from pg_cursors where name <> ''}"),
    (1, "prepare {q/s#} as select @, #"),
    (5, "{execute q/execute s#/execute s#(1)/explain (costs off) execute q/deallocate q/deallocate q/deallocate s#}"),
    (3, "select name, statement, parameter_types, from_sql from pg_prepared_statements order by 1"),
    (1, "{discard all/discard all/discard temp/discard sequences/discard plans/deallocate all}"),
    (2, "{select 1 / 0/selct/select * from missing//show timezone/do $$ begin raise notice '@'; end $$}"),
    (1, "{copy (select repeat('x', #000) from generate_series(1, 9)) to stdout/select repeat('é', #0000)}"),
];

const WITH_PARAMETER: &[&str] = &[
    "select $1::int + {1/2/@}",
    "select $1 as untyped, 'a\\\\b'",
    "select count(*) from t where client = $1",
    "insert into t (client, v) values (@, $1) returning n",
    "select set_config('app.a', $1, false)",
    "select w.*, $1::int from public.wide w",
    "select generate_series(1, $1::int + 3)",
];

/// For a client outside a transaction. The last makes the pool close its idle backends, and then fails.
const CHANGES: &[&str] = &[
    "lock public.wide nowait; alter table public.wide {add column b int/drop column b/alter a type {int/bigint}}",
    "alter role app {set work_mem = '#MB'/set timezone = 'Egypt'/set app.c = 'role'/set datestyle = 'DMY'/reset all}",
    "select pg_reload_conf()",
    "drop database app",
];

const PARAMETERS: &str =
    "{/application_name|client @|}{//TimeZone|Cuba|timezone|Libya|}{//client_encoding|LATIN1|}{//app.a|login|}";
const OPTIONS: &str = "{//-c work_mem=#MB/-c search_path=other,public --app.b=@/-e}";

#[derive(Clone)]
pub enum Action {
    /// The pieces are sent one after the other.
    Send {
        pieces: Vec<Vec<u8>>,
        until: Until,
    },
    /// Cancels a statement that sleeps.
    Cancel,
    Reconnect {
        parameters: String,
        options: String,
    },
}

/// The answers that end a step.
#[derive(Clone, Copy)]
pub enum Until {
    /// So many ReadyForQuery.
    Ready(usize),
    /// The last answer to each of so many messages, or an error.
    Answers(usize),
    CopyOrReady,
}

/// Where a client stands after its last step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Position {
    Idle,
    InTransaction,
    OwesSync,
    InCopy,
}

pub struct Dice {
    state: u64,
    pub client: usize,
}

impl Dice {
    pub fn new(seed: u64) -> Dice {
        Dice { state: seed, client: 0 }
    }

    /// SplitMix64.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ self.state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % limit
    }

    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// Begins with the innermost choice. A slash between spaces is a division.
    fn fill(&mut self, pattern: &str) -> String {
        let mut text = pattern.replace(" / ", " ÷ ");
        while let Some(end) = text.find('}') {
            let start = text[..end].rfind('{').unwrap();
            let choice = self.pick(&text[start + 1..end].split('/').collect::<Vec<_>>()).to_string();
            text.replace_range(start..=end, &choice);
        }
        text.replace('÷', "/").replace('@', &self.client.to_string()).replace('#', &(1 + self.below(3)).to_string())
    }

    fn sql(&mut self) -> String {
        let mut left = self.below(SQL.iter().map(|(weight, _)| weight).sum());
        let chosen = SQL.iter().find(|(weight, _)| left.checked_sub(*weight).map(|rest| left = rest).is_none());
        self.fill(chosen.unwrap().1)
    }

    /// Postgres takes the two long names for one.
    fn statement(&mut self) -> String {
        self.fill(&format!("{{///s#/s#/s#/s#/s#/ü/{}#}}", "l".repeat(63)))
    }

    fn parse(&mut self, name: &str) -> Vec<u8> {
        let pattern = self.pick(WITH_PARAMETER);
        let sql = if self.below(4) == 0 { self.sql() } else { self.fill(pattern) };
        // An EXECUTE of a command for transactions can end a session of stock Postgres.
        let is_fatal =
            name.starts_with('s') && ["begin", "commit", "rollback", "savepoint"].iter().any(|word| sql.starts_with(word));
        parse(name, if is_fatal { "" } else { &sql })
    }

    fn call(&mut self, name: &str) -> Vec<Vec<u8>> {
        let (portal, value) = (self.fill("{///p}"), self.fill("#"));
        let mut messages = vec![bind(&portal, name, &if self.below(4) == 0 { vec![] } else { vec![&value[..]] })];
        messages.extend((self.below(2) == 0).then(|| message(b'D', &[b"P", portal.as_bytes(), b"\0"])));
        messages.extend((0..1 + self.below(5) / 4).map(|_| execute(&portal, self.pick(&[0, 0, 2]))));
        messages
    }

    /// Messages of the extended protocol, without a Sync.
    fn extended(&mut self) -> Vec<Vec<u8>> {
        let name = self.statement();
        let about = |tag| message(tag, &[b"S", name.as_bytes(), b"\0"]);
        match self.below(12) {
            0 | 1 => vec![self.parse(&name), about(b'D')],
            2 => vec![about(b'C'), self.parse(&name)],
            3 => vec![parse("", &self.sql()), bind("", "", &[]), execute("", 0)],
            4 => [vec![self.parse(&name)], self.call(&name)].concat(),
            5 => vec![about(self.pick(b"CD"))],
            _ => self.call(&name),
        }
    }

    fn copy_data(&mut self) -> Vec<u8> {
        let rows = (0..self.below(4)).map(|_| message(b'd', &[self.fill("{@/@/@/@/bad}\tcopied\n").as_bytes()]));
        let rows = rows.collect::<Vec<_>>().concat();
        [rows, if self.below(5) == 0 { message(b'f', &[b"no\0"]) } else { message(b'c', &[]) }].concat()
    }

    /// The statement is closed, so that no later step begins a COPY by chance.
    fn copy(&mut self) -> Vec<u8> {
        [parse("", COPY), bind("", "", &[]), message(b'C', &[b"S\0"]), execute("", 0)].concat()
    }

    /// Messages that get exactly one ReadyForQuery.
    fn request(&mut self) -> Vec<u8> {
        // The function is set_config().
        let arguments = b"\0\0\0\x03\0\0\0\x05app.b\0\0\0\x04fast\0\0\0\x01f\0\0";
        match self.below(50) {
            0 => [query(COPY), self.copy_data()].concat(),
            1 => [self.copy(), self.copy_data(), SYNC.into()].concat(),
            2 => message(b'F', &[&2078_u32.to_be_bytes(), arguments]),
            3..=5 => query(&format!("{}; {}", self.sql(), self.sql())),
            6..=28 => query(&self.sql()),
            _ => [(0..1 + self.below(4) / 3).flat_map(|_| self.extended()).collect::<Vec<_>>().concat(), SYNC.into()].concat(),
        }
    }

    fn send(&mut self, mut bytes: Vec<u8>, until: Until) -> Action {
        let rest = (self.below(4) == 0).then(|| bytes.split_off(self.below(bytes.len() as u64) as usize));
        Action::Send { pieces: [bytes].into_iter().chain(rest).collect(), until }
    }

    pub fn reconnect(&mut self) -> Action {
        Action::Reconnect { parameters: self.fill(PARAMETERS), options: self.fill(OPTIONS) }
    }

    pub fn action(&mut self, position: Position) -> Action {
        let (bytes, until) = match (position, self.below(200)) {
            (Position::OwesSync, _) => (SYNC.into(), Until::Ready(1)),
            (Position::InCopy, _) => ([self.copy_data(), SYNC.into()].concat(), Until::Ready(1)),
            (_, 0 | 1) => return self.reconnect(),
            (_, 2) => return Action::Cancel,
            (Position::Idle, 3..=5) => {
                let change = self.pick(CHANGES);
                (query(&self.fill(change)), Until::Ready(1))
            }
            // libpq sends a Sync that COPY ignores.
            (_, 6 | 7) => ([self.copy(), SYNC.into()].concat(), Until::CopyOrReady),
            // Postgres ignores these outside COPY.
            (_, 8 | 9) => ([self.request(), self.copy_data(), FLUSH.into()].concat(), Until::Ready(1)),
            (_, 10..=15) => {
                let messages = self.extended();
                ([messages.concat(), FLUSH.into()].concat(), Until::Answers(messages.len()))
            }
            (Position::InTransaction, 100..=139) => (query(&self.fill("{commit/commit/rollback}")), Until::Ready(1)),
            (_, 16..=45) => {
                let count = 2 + self.below(4) as usize;
                ((0..count).flat_map(|_| self.request()).collect(), Until::Ready(count))
            }
            _ => (self.request(), Until::Ready(1)),
        };
        self.send(bytes, until)
    }
}

const COPY: &str = "copy public.t (client, v) from stdin";
