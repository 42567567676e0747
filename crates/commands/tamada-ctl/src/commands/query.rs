//! `query`: runs SQL on the leader or on another member and prints the result.

mod value;

use serde_json::Value;
use tamada_model::{Cluster, Member, MemberName};
use tamada_net::error_chain::chain;
use tamada_pg_client::{ClientError, ConnInfo, ResultSet, Session};
use tamada_wire::json;

use crate::cli::{Args, CLUSTER, COMMAND, DBNAME, DELIMITER, FILE, FORMAT, MEMBER, PASSWORD, ROLE, USERNAME};
use crate::clock;
use crate::console::Console;
use crate::context::Context;
use crate::failure::Failure;
use crate::format::Format;
use crate::formation;
use crate::roles::{self, RoleFilter};
use crate::table::{Align, Column, Table};
use crate::watch;

const CONNECT_TIMEOUT_SECONDS: &str = "5";
const TAB_WIDTH: usize = 8;

enum QueryError {
    /// No member has the requested name or role.
    NoMember,
    Connect(ClientError),
    Statement(ClientError),
}

pub async fn run(ctx: &mut Context, args: &Args) -> Result<(), Failure> {
    let sql = read_sql(ctx, args).await?;
    let output = Output { format: format(args)?, delimiter: args.text(DELIMITER).unwrap_or("\t") };
    let scope = ctx.scope(args.text(CLUSTER))?;
    roles::refuse_role_with_member(args)?;
    let info = connection_parameters(ctx, args).await?;
    loop {
        // Each round reads the DCS again, so that a watch follows the role through a failover.
        let cluster = formation::read_for_client(ctx, args, &scope).await?;
        match execute(&mut ctx.console, &cluster, args, &info, &sql).await {
            Ok(Some(result)) => output.print_result(&mut ctx.console, result),
            Ok(None) => {}
            Err(error) if watch::ends_at_failure(ctx, args) => return Err(Failure::Command(describe(&error, args).1)),
            // The exit code stays 0, as in patronictl.
            Err(error) => {
                let (summary, detail) = describe(&error, args);
                output.print_error(&mut ctx.console, summary);
                ctx.console.print_error(&format!("Error: {detail}"));
            }
        }
        ctx.console.flush();
        if !watch::next_round(&ctx.console, args).await {
            return Ok(());
        }
    }
}

async fn read_sql(ctx: &mut Context, args: &Args) -> Result<String, Failure> {
    let (path, text) = match (args.text(FILE), args.text(COMMAND)) {
        (Some(_), Some(_)) => return Err(Failure::command("--file and --command are mutually exclusive options")),
        (None, None) => return Err(Failure::command("You need to specify either --command or --file")),
        (None, Some(sql)) => return Ok(sql.to_owned()),
        (Some("-"), None) => ("-", ctx.console.read_with(std::io::read_to_string).await),
        (Some(path), None) => (path, tokio::fs::read_to_string(path).await),
    };
    text.map_err(|error| {
        let error = error.to_string();
        // Reads the standard library's text, to print the system's alone as patronictl does.
        let reason = error.split(" (os error").next().unwrap_or_default();
        Failure::Usage(format!("Error: Invalid value for '--file': '{path}': {reason}"))
    })
}

/// patronictl runs the SQL and prints nothing when it does not know the format. That is refused before the SQL runs.
fn format(args: &Args) -> Result<Format, Failure> {
    match args.text(FORMAT).unwrap_or("tsv") {
        "tsv" => Ok(Format::Tsv),
        "pretty" | "topology" => Ok(Format::Pretty),
        "json" => Ok(Format::Json),
        "yaml" | "yml" => Ok(Format::Yaml),
        other => Err(Failure::Usage(format!(
            "Error: Invalid value for '--format': '{other}' is not one of 'pretty', 'tsv', 'json', 'yaml', 'yml'."
        ))),
    }
}

async fn connection_parameters(ctx: &mut Context, args: &Args) -> Result<ConnInfo, Failure> {
    let mut info = ConnInfo::default();
    info.set("user", args.text(USERNAME).unwrap_or_default());
    info.set("dbname", args.text(DBNAME).unwrap_or_default());
    info.set("fallback_application_name", "Patroni ctl");
    info.set("connect_timeout", CONNECT_TIMEOUT_SECONDS);
    if args.flag(PASSWORD) {
        info.set("password", ctx.console.prompt_password("Password").await?);
    }
    info.fill_from(|name| ctx.env.get(name).map(str::to_owned));
    Ok(info)
}

async fn execute(
    console: &mut Console,
    cluster: &Cluster,
    args: &Args,
    info: &ConnInfo,
    sql: &str,
) -> Result<Option<ResultSet>, QueryError> {
    let mut session = connect(cluster, args, info).await?;
    let result = session.execute(sql).await.map_err(QueryError::Statement)?;
    if session.in_transaction() {
        console.warn("The SQL left a transaction open, and it is rolled back; end it with COMMIT to keep its changes");
        console.report.fail_if_strict("The transaction was rolled back");
    }
    Ok(result)
}

/// Connects to the first member, by name, that accepts the connection and really has the role.
async fn connect(cluster: &Cluster, args: &Args, info: &ConnInfo) -> Result<Session, QueryError> {
    let role = RoleFilter::from_args(args).unwrap_or(RoleFilter::Leader);
    let candidates = match args.text(MEMBER) {
        Some(name) => vec![MemberName::new(name)],
        None => roles::members_with(cluster, role),
    };
    let mut error = QueryError::NoMember;
    for (host, port) in candidates.iter().filter_map(|name| cluster.member(name)).filter_map(Member::address) {
        let mut info = info.clone();
        info.set("host", host);
        info.set("port", port.to_string());
        match connect_with_role(&info, role).await {
            Ok(Some(session)) => return Ok(session),
            Ok(None) => {}
            Err(cause) => error = QueryError::Connect(cause),
        }
    }
    Err(error)
}

/// The DCS can lag behind a promotion or demotion, so the server itself has to confirm the role.
async fn connect_with_role(info: &ConnInfo, role: RoleFilter) -> Result<Option<Session>, ClientError> {
    let mut session = Session::connect(info).await?;
    let expected = match role {
        RoleFilter::Leader | RoleFilter::Any => return Ok(Some(session)),
        RoleFilter::Primary => "f",
        RoleFilter::Replica | RoleFilter::StandbyLeader => "t",
    };
    let result = session.execute("SELECT pg_catalog.pg_is_in_recovery()").await?;
    let in_recovery = result.and_then(|result| result.rows.into_iter().flatten().next().flatten());
    Ok((in_recovery.as_deref() == Some(expected)).then_some(session))
}

/// patronictl's message for standard output, and the full reason for standard error.
fn describe(error: &QueryError, args: &Args) -> (String, String) {
    match error {
        QueryError::NoMember => {
            let message = match (args.text(MEMBER), args.text(ROLE)) {
                (Some(member), _) => format!("No connection to member {member} is available"),
                (None, Some(role)) => format!("No connection to role '{role}' is available"),
                (None, None) => "No connection is available".to_owned(),
            };
            (message.clone(), message)
        }
        QueryError::Statement(cause @ ClientError::Refused { sqlstate, .. }) => {
            (format!("ERROR, SQLSTATE: {sqlstate}"), chain(cause))
        }
        QueryError::Statement(cause) | QueryError::Connect(cause) => {
            (format!("ERROR, SQLSTATE: {}", chain(cause).replace('\n', " ")), chain(cause))
        }
    }
}

struct Output<'a> {
    format: Format,
    delimiter: &'a str,
}

impl Output<'_> {
    fn print_result(&self, console: &mut Console, result: ResultSet) {
        let names: Vec<String> = result.columns.iter().map(|column| column.name.clone()).collect();
        let decode = |row: Vec<Option<String>>| -> Vec<Value> {
            row.iter()
                .zip(&result.columns)
                .map(|(text, column)| value::decode(column.type_oid, text.as_deref()))
                .collect()
        };
        self.print(console, &names, result.rows.into_iter().map(decode));
    }

    /// As patronictl prints it: one row with the time and the message, and no column names.
    fn print_error(&self, console: &mut Console, message: String) {
        self.print(console, &[], [vec![clock::timestamp().into(), message.into()]].into_iter());
    }

    fn print(&self, console: &mut Console, names: &[String], rows: impl Iterator<Item = Vec<Value>>) {
        let cells = |row: Vec<Value>| row.iter().map(tamada_config::python_text).collect::<Vec<_>>();
        let object = |row: Vec<Value>| Value::Object(names.iter().cloned().zip(row).collect());
        match self.format {
            Format::Tsv => {
                let header = (!names.is_empty()).then(|| names.to_vec());
                header.into_iter().chain(rows.map(cells)).for_each(|row| console.print(row.join(self.delimiter)));
            }
            Format::Pretty | Format::Topology => console.print(table(names, rows.map(cells).collect()).render()),
            Format::Json => console.print(json::spaced(&rows.map(object).collect())),
            Format::Yaml => console.print(tamada_config::yaml::dump(&rows.map(object).collect())),
        }
    }
}

fn table(names: &[String], mut rows: Vec<Vec<String>>) -> Table {
    let title = |i: usize| names.get(i).cloned().unwrap_or_else(|| format!("Field {}", i + 1));
    let width = rows.first().map_or(names.len(), Vec::len);
    rows.iter_mut().flatten().filter(|cell| cell.contains('\t')).for_each(|cell| *cell = expand_tabs(cell));
    Table { title: None, columns: (0..width).map(|i| Column { title: title(i), align: Align::Left }).collect(), rows }
}

/// A tab would break the table's borders.
fn expand_tabs(cell: &str) -> String {
    let (mut expanded, mut column) = (String::new(), 0);
    for character in cell.chars() {
        let (shown, count) = if character == '\t' { (' ', TAB_WIDTH - column % TAB_WIDTH) } else { (character, 1) };
        expanded.extend(std::iter::repeat_n(shown, count));
        column = if character == '\n' { 0 } else { column + count };
    }
    expanded
}
