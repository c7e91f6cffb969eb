-- What a production server gathers over the years from its superusers. It runs after shop.sql, in the database shop.
create role dba login superuser password 'dbadbadbadba';
create role streamer login replication password 'streamstream';
create role exporter login password 'exportexport' in role pg_read_server_files, pg_execute_server_program;
create role deputy login password 'deputydeputy' in role postgres;
create role app login password 'appappappapp';
alter role postgres set datestyle = 'German';
grant execute on function pg_read_file(text), pg_ls_dir(text), lo_import(text) to exporter;
grant execute on function pg_stat_reset() to exporter;
create role bystander;
select 'grant postgres to bystander with inherit false, set false' where current_setting('server_version_num')::int >= 160000 \gexec
grant alter system on parameter archive_command to exporter;
grant set on parameter session_preload_libraries to exporter;

create schema "Legacy data";
create table "Legacy data".notes (id serial primary key, n int generated always as identity, body text) partition by range (id);
create table "Legacy data".notes_1 partition of "Legacy data".notes for values from (0) to (1000);
insert into "Legacy data".notes (body) values ('first');
create view all_orders as select * from billing.orders;
create materialized view totals as select count(*) from customers;
create sequence tickets;
create type mood as enum ('good');
create type pair as (a int, b int);
create type span as range (subtype = float8);
create domain positive as int check (value > 0);
create function whoami() returns text security definer return current_user || ' ' || (select usesuper from pg_user where usename = current_user);
create procedure tidy() begin atomic end;
create aggregate counted(*) (sfunc = int8inc, stype = int8, initcond = 0);
create function plus(int, int) returns int language internal as 'int4pl';
create operator === (leftarg = int, rightarg = int, function = int4eq);
create operator family loose using btree;
create collation plain from "C";
create statistics both_columns on tenant, name from customers;
create text search configuration words (copy = english);
create text search dictionary stems (template = simple);
create user mapping for postgres server legacy options (user 'u', password 'p');
create foreign table far (id int) server legacy;
create subscription feed connection 'host=/nowhere' publication p with (connect = false);
select lo_from_bytea(7, 'large');
alter default privileges grant select, trigger on tables to readonly;
alter default privileges revoke execute on functions from public;

alter table "Legacy data".notes enable row level security;
alter table "Legacy data".notes force row level security;
create policy for_admins on "Legacy data".notes to postgres using (true);
create user mapping for web server legacy options (password_required 'false');
revoke connect on database shop from public;
grant connect on database shop to web, app, exporter;

revoke execute on function vector_dims(vector), plus from public;
revoke usage on language plpgsql from public;
revoke usage on type int2 from public;
update pg_language set lanpltrusted = true where lanname = 'internal';
grant execute on function vector_dims(vector) to exporter;
grant create on schema pg_catalog to web;

set role dba;
create extension file_fdw;
revoke execute on function file_fdw_validator from public;
create server files foreign data wrapper file_fdw;
create foreign table greeting (line text) server files options (program 'echo hello');
create extension dblink;
create table of_dba (id int);
create function minus(int, int) returns int language internal as 'int4mi';
reset role;
grant execute on function dblink_connect_u(text) to exporter;
alter event trigger log_ddl enable always;

-- An open transaction's locks must not keep its tables from getting their new owner.
begin;
insert into "Legacy data".notes (body) values ('prepared');
prepare transaction 'waiting';
