//! `link`, `checkout` and the file `.env`.

use super::{Ran, User};
use crate::control::clients::INSTALLED;
use ironpage_tests::{Platform, skip_without_root};
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};

#[test]
fn a_checkout_changes_only_its_two_variables_in_dot_env() {
    let platform = Platform::shared();
    let mut user = User::logged_in("checkout", platform);
    platform.project("cli-checkout");
    let (env, link) = (user.cwd.join(".env"), user.cwd.join(".ironpage-link"));
    user.shell("git init -q; mkdir src").success();
    assert!(user.run(&["link", "cli-checkout"]).err.contains("git does not ignore it"));
    assert_eq!(fs::metadata(&env).unwrap().mode() & 0o777, 0o600);
    user.shell(
        r#". ./.env; psql -w "$DATABASE_URL" -c 'create table t as select 1 n'; psql -w "$DATABASE_URL_POOLED" -c 'table t'"#,
    )
    .success();
    let main = user.must(&["connstr"]);
    assert!(main.contains("?sslmode=verify-full&sslrootcert=/"), "{main}");
    assert!(!fs::read_to_string(&link).unwrap().contains(main.split([':', '@']).nth(2).unwrap()));

    let text = |direct: &str, pooled: &str| {
        format!(
            "\u{FEFF}# ü\r\nKEY=\"a\r\nDATABASE_URL=b\"\r\nexport DATABASE_URL={direct} # ours\r\nDATABASE_URL_POOLED={pooled}"
        )
    };
    fs::write(user.cwd.join("real.env"), text("\"old\"", "")).unwrap();
    user.shell("chmod 664 real.env; ln -sf real.env .env; echo '*.env' > .gitignore").success();
    user.cwd.push("src");
    let ran = user.run(&["checkout", "-b", "feature/x"]);
    assert!(!ran.err.contains("git"), "{}", ran.err);
    ran.success();
    let [direct, pooled] = [&["connstr"][..], &["connstr", "--pooled"]].map(|verb| format!("'{}'", user.must(verb)));
    assert_eq!(fs::read_to_string(&env).unwrap(), text(&direct, &pooled));
    assert!(env.is_symlink() && fs::metadata(&env).unwrap().mode() & 0o777 == 0o664 && !direct.contains(&main));
    user.sql(&[], "delete from t");
    assert_eq!([&[][..], &["main"]].map(|branch| user.sql(branch, "select count(*) from t")), ["0", "1"]);

    user.is_refused(&["checkout", "none"], "no branch");
    assert_eq!(fs::read_to_string(&env).unwrap(), text(&direct, &pooled));
    user.must(&["branch", "delete", "feature/x"]);
    user.is_refused(&["psql"], "the branch that was checked out as 'feature/x' does not exist any more");
    user.must(&["checkout", "main"]);
    assert!(fs::read_to_string(&env).unwrap().contains(&main));

    // The link is for a project that was deleted, and another one has its name now.
    let linked: serde_json::Value = serde_json::from_str(&fs::read_to_string(&link).unwrap()).unwrap();
    let [id, name] = ["id", "name"].map(|field| linked["project"][field].as_str().unwrap());
    fs::write(&link, linked.to_string().replace(id, "pr-0000000000")).unwrap();
    user.is_refused(&["psql", "--project", name], "another project of this name");
    fs::write(&link, linked.to_string()).unwrap();

    fs::write(&env, b"A\0=\0").unwrap();
    user.is_refused(&["checkout", "main"], "UTF-16");
    fs::write(&link, "{").unwrap();
    user.is_refused(&["branch", "list"], ".ironpage-link is damaged");
    if !skip_without_root() {
        chown(&link, Some(54_321), None).unwrap();
        // Another user's link in a parent directory does not count.
        user.must(&["branch", "list", "--project", "cli-checkout"]);
    }
    platform.must("DELETE", "/v1/projects/cli-checkout", &serde_json::Value::Null);
}

#[test]
fn other_variables_for_the_database_follow_a_checkout_or_are_named() {
    let platform = Platform::shared();
    let mut user = User::logged_in("variables", platform);
    platform.project("cli-variables");
    let kept = "POSTGRES_URL=${DATABASE_URL}\nREPORTS=jdbc:postgresql://old/r\nDB_HOST=old\nCACHE=redis://old\n";
    let old =
        "DIRECT_URL=\"postgres://old/a\"\nDATABASE_URL_UNPOOLED=postgresql://old/a\nPGHOST=old\nPGOPTIONS='-c work_mem=5MB'\n";
    fs::write(user.cwd.join(".env"), format!("{old}{kept}")).unwrap();
    fs::write(user.cwd.join(".env.local"), "DATABASE_URL=postgres://old/a\n").unwrap();

    // The path of the CA has a quote, which PGSSLROOTCERT cannot hold, so libpq's variables stay.
    assert!(user.run(&["link", "cli-variables"]).err.contains("another database: DB_HOST, PGHOST, REPORTS"));
    let plain = tempfile::tempdir().unwrap();
    fs::rename(&user.home, &plain).unwrap();
    (user.cwd, user.home) = (plain.path().join("app"), plain);
    for (verb, branch) in [(&["link", "cli-variables"][..], "main"), (&["checkout", "-b", "next"], "next")] {
        let ran = user.run(verb);
        let named: Vec<_> = ran.err.lines().filter_map(|line| Some(line.split_once("another database: ")?.1)).collect();
        assert_eq!(named, ["DB_HOST, REPORTS", "DATABASE_URL"], "{}", ran.err);
        assert!(ran.success().contains("DIRECT_URL, DATABASE_URL_UNPOOLED, PGHOST"));
        let env = fs::read_to_string(user.cwd.join(".env")).unwrap();
        assert!(env.contains(kept) && !env.replace(kept, "").contains("//old"), "{env}");
        user.sql(&[], &format!("create or replace view here as select '{branch}'::text"));
        let script = r#"set -a; . ./.env; for url in "$DIRECT_URL" "$DATABASE_URL_UNPOOLED" ""; do psql -XAtw -d "$url" -c 'table here'; done
            psql -XAtw -c 'show work_mem'"#;
        assert_eq!(user.shell(script).success(), [branch, branch, branch, "5MB"].join("\n"));
    }

    // The application's own parameters survive each checkout, on both addresses.
    fs::write(user.cwd.join(".env"), "DATABASE_URL=\"host=old port=1 options='-c search_path=shop'\"\n").unwrap();
    for branch in ["main", "next"] {
        user.must(&["checkout", branch]);
        let script = r#". ./.env; for url in "$DATABASE_URL" "$DATABASE_URL_POOLED"; do
            psql -XAtw -d "$url" -c "select *, current_setting('search_path') from public.here"; done"#;
        assert_eq!(user.shell(script).success(), format!("{branch}|shop\n{branch}|shop"));
    }
    platform.must("DELETE", "/v1/projects/cli-variables", &serde_json::Value::Null);
}

#[test]
#[ignore = "installs clients from PyPI and npm"]
fn node_postgres_trusts_a_private_authority_through_dot_env_alone() {
    let platform = Platform::shared();
    let user = User::logged_in("node", platform);
    platform.project("cli-node");
    user.must(&["link", "cli-node"]);
    let program = "const client = new (require('pg').Client)({ connectionString: process.argv[1] });
        client.connect().then(() => client.query('select current_user')).then(it => { console.log(it.rows[0].current_user); client.end() })";
    let mut shell = user.program("sh");
    shell.args(["-ec", r#". ./.env; node -e "$0" "$DATABASE_URL"; node -e "$0" "$DATABASE_URL_POOLED""#, program]);
    shell.env("NODE_PATH", INSTALLED.join("node_modules")).env("PATH", std::env::var_os("PATH").unwrap());
    assert_eq!(Ran::by(&mut shell).success(), "app\napp");
}

#[test]
fn a_checkout_names_stale_files_for_development_and_in_the_current_directory() {
    let platform = Platform::shared();
    let mut user = User::logged_in("stale-files", platform);
    platform.project("cli-stale-files");
    user.run(&["link", "cli-stale-files"]).success();
    fs::create_dir(user.cwd.join("sub")).unwrap();
    let files = [("sub/.env", true), (".env.development", true), (".env.production", false)];
    files.iter().for_each(|(file, _)| fs::write(user.cwd.join(file), "DATABASE_URL=postgres://old/a\n").unwrap());
    user.cwd.push("sub");
    let said = user.run(&["checkout", "main"]).err;
    for (file, is_named) in files {
        assert_eq!(said.contains(&format!("{file}, and may lead to another database: DATABASE_URL")), is_named, "{said}");
    }
    platform.must("DELETE", "/v1/projects/cli-stale-files", &serde_json::Value::Null);
}

#[test]
fn link_warns_when_it_leaves_a_deleted_branch_for_the_default_one() {
    let user = User::logged_in("relink", Platform::shared());
    user.must(&["project", "create", "cli-relink"]);
    let warns = || user.run(&["link", "cli-relink"]).err.contains("goes back to the default branch");
    assert!(!warns());
    user.must(&["checkout", "-b", "brief"]);
    assert!(!warns());
    user.must(&["branch", "delete", "brief"]);
    assert!(warns());
}
