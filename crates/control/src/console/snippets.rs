//! Short programs that connect with common drivers. `tests/tests/system/control/clients.rs` runs each.

use ironpage_control_api::Connection;
use serde_json::json;

pub struct Snippet {
    pub id: &'static str,
    pub label: &'static str,
    pub text: String,
}

/// The API escapes all special characters in the URI, so that fits between the quotes of every language.
pub fn all(connection: &Connection, has_own_authority: bool) -> Vec<Snippet> {
    let Connection { uri, host, port, options, database, role, password, .. } = connection;
    let checked = "?sslmode=verify-full&sslrootcert=ca.crt";
    let uri = if has_own_authority { uri.replacen("?sslmode=require", checked, 1) } else { uri.into() };
    let (account, address) = uri.trim_start_matches("postgresql://").split_once('@').unwrap_or_default();
    let jdbc = format!("jdbc:postgresql://{address}&user={}", account.replacen(':', "&password=", 1));
    // That driver does not undo all escapes of a database's name in a URI.
    let login =
        json!({ "host": host, "port": port, "user": role, "password": password, "database": database, "options": options });
    let ssl = if has_own_authority { r#"{ ca: require("node:fs").readFileSync("ca.crt"), host: login.host }"# } else { "true" };
    let all = [
        ("psql", "psql", format!("psql '{uri}' -c 'select version()'")),
        ("python", "Python, psycopg 3", PYTHON.replace("{uri}", &uri)),
        ("node", "Node.js, pg", NODE.replace("{ssl}", ssl).replace("{login}", &format!("{login:#}"))),
        ("java", "Java, JDBC", JAVA.replace("{jdbc}", &jdbc)),
        ("go", "Go, lib/pq", GO.replace("{uri}", &uri)),
    ];
    all.map(|(id, label, text)| Snippet { id, label, text }).into()
}

const PYTHON: &str = r#"import psycopg

with psycopg.connect("{uri}") as connection:
    print(connection.execute("select version()").fetchone()[0])"#;

const NODE: &str = r#"const { Pool } = require("pg");

const login = {login};
const pool = new Pool({ ...login, ssl: {ssl} });
pool.query("select version()").then(({ rows }) => console.log(rows[0].version)).finally(() => pool.end());"#;

const JAVA: &str = r#"public class Main {
    public static void main(String[] arguments) throws Exception {
        try (var connection = java.sql.DriverManager.getConnection("{jdbc}")) {
            var rows = connection.createStatement().executeQuery("select version()");
            rows.next();
            System.out.println(rows.getString(1));
        }
    }
}"#;

const GO: &str = r#"package main

import (
    "database/sql"
    "fmt"

    _ "github.com/lib/pq"
)

func main() {
    var version string
    db, err := sql.Open("postgres", "{uri}")
    if err == nil {
        err = db.QueryRow("select version()").Scan(&version)
    }
    if err != nil {
        panic(err)
    }
    fmt.Println(version)
}"#;
