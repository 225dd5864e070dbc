/* One transaction of each workload. schemas.py creates their tables. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "host.h"

#define VALUES(...) (dqlitepy_value[]){ __VA_ARGS__ }, sizeof((dqlitepy_value[]){ __VA_ARGS__ }) / sizeof(dqlitepy_value)

enum { FIRST_KEY = 1000000000, FIELDS = 10, FIELD_SIZE = 100, OBJECT_SIZE = 900, COMPACTION = 1000, CUSTOMERS = 1000 };

static dqlitepy_value integer(long value)
{
	return (dqlitepy_value){ .type = DQLITEPY_INTEGER, .integer = value };
}

static dqlitepy_value text(const char *value)
{
	return (dqlitepy_value){ .type = DQLITEPY_TEXT, .data = value, .size = strlen(value) };
}

static long below(struct client *client, long end)
{
	return (long)(erand48(client->seed) * (double)end);
}

/* Follows Zipf's law with the exponent 0.99, by inverting its integral. A prime scatters the popular records over the table. */
static long popular(struct client *client, long records)
{
	double low = pow(0.56, 0.01), high = pow((double)records + 0.5, 0.01);
	long rank = (long)(pow(low + erand48(client->seed) * (high - low), 100) - 0.5);
	return rank * 2654435761 % records;
}

static dqlitepy_value random_text(struct client *client, char *buffer, size_t size)
{
	uint64_t state = nrand48(client->seed);
	for (size_t i = 0; i < size - 1; i++) {
		state = state * 6364136223846793005 + 1;
		buffer[i] = (char)('0' + (state >> 58));
	}
	buffer[size - 1] = '\0';
	return text(buffer);
}

static void tpcb(const struct load *load, struct client *client)
{
	const struct backend *db = load->backend;
	dqlitepy_value account = integer(below(client, load->records)), teller = integer(below(client, load->records / 10000));
	dqlitepy_value branch = integer(below(client, load->records / 100000)), amount = integer(below(client, 10001) - 5000);
	db->run(client, 0, db->begin, NULL, 0);
	db->run(client, 1, "UPDATE account SET balance = balance + $1 WHERE id = $2", VALUES(amount, account));
	db->run(client, 2, "SELECT balance FROM account WHERE id = $1", &account, 1);
	db->run(client, 3, "UPDATE teller SET balance = balance + $1 WHERE id = $2", VALUES(amount, teller));
	db->run(client, 4, "UPDATE branch SET balance = balance + $1 WHERE id = $2", VALUES(amount, branch));
	db->run(client, 5, "INSERT INTO history VALUES ($1, $2, $3, $4, CURRENT_TIMESTAMP)", VALUES(teller, branch, account, amount));
	db->run(client, 6, "COMMIT", NULL, 0);
	client->writes++;
}

static void change_stock(const struct load *load, struct client *client)
{
	const struct backend *db = load->backend;
	dqlitepy_value id = integer(below(client, load->parameter));
	db->run(client, 0, db->begin, NULL, 0);
	db->run(client, 1, db == &POSTGRESQL ? "SELECT amount FROM stock WHERE id = $1 FOR UPDATE" : "SELECT amount FROM stock WHERE id = $1", &id, 1);
	db->run(client, 2, "UPDATE stock SET amount = $1 WHERE id = $2", VALUES(integer(client->integer + 1), id));
	db->run(client, 3, "COMMIT", NULL, 0);
	client->writes++;
}

static void purchase(const struct backend *db, struct client *client, int lines)
{
	dqlitepy_value customer = integer(1 + below(client, CUSTOMERS));
	db->run(client, 0, db->begin, NULL, 0);
	if (lines > 0) {
		db->run(client, 1, "UPDATE customer SET visits = visits + 1 WHERE id = $1", &customer, 1);
	}
	db->run(client, 2, "INSERT INTO purchase(customer) VALUES ($1) RETURNING id", &customer, 1);
	for (dqlitepy_value id = integer(client->integer); lines > 0; lines--) {
		db->run(client, 3, "INSERT INTO line(purchase, article) VALUES ($1, 'tea')", &id, 1);
	}
	db->run(client, 4, "COMMIT", NULL, 0);
	client->writes++;
}

static void add(const struct load *load, struct client *client)
{
	purchase(load->backend, client, 0);
}

static void order(const struct load *load, struct client *client)
{
	purchase(load->backend, client, 3);
}

/* The clients take turns, and each updates accounts at the rate `parameter`. */
static void paced_update(const struct load *load, struct client *client)
{
	double interval = 1 / (double)load->parameter, time = now();
	client->due = client->due > 0 ? client->due + interval : time + interval * (double)client->number / (double)load->clients;
	if (client->due > time) {
		usleep((useconds_t)((client->due - time) * 1e6));
	}
	load->backend->run(client, 0, "UPDATE account SET branch = branch + 1 WHERE id = $1", VALUES(integer(below(client, load->records))));
	client->writes++;
}

/* Several reads are a request, which follows a pause. Single ones have none between them. */
static void read_accounts(const struct load *load, struct client *client)
{
	if (load->parameter > 1) {
		usleep(5000);
	}
	double began = now();
	for (long i = 0; i < load->parameter; i++) {
		load->backend->run(client, 0, "SELECT balance FROM account WHERE id = $1", VALUES(integer(below(client, load->records))));
	}
	client->busy += now() - began;
}

static void update_record(const struct load *load, struct client *client, long record)
{
	char key[32], sql[80], value[FIELD_SIZE + 1];
	int field = (int)below(client, FIELDS);
	snprintf(key, sizeof key, "user%ld", FIRST_KEY + record);
	snprintf(sql, sizeof sql, "UPDATE record SET f%d = $1 WHERE name = $2", field);
	load->backend->run(client, field, sql, VALUES(random_text(client, value, sizeof value), text(key)));
	client->writes++;
}

static void ycsb(const struct load *load, struct client *client)
{
	char key[32];
	long record = popular(client, load->records);
	if (below(client, 100) < load->parameter) {
		update_record(load, client, record);
		return;
	}
	snprintf(key, sizeof key, "user%ld", FIRST_KEY + record);
	client->text[0] = '\0';
	load->backend->run(client, FIELDS, "SELECT * FROM record WHERE name = $1", VALUES(text(key)));
	if (strlen(client->text) != FIELD_SIZE) {
		fail("a record is missing");
	}
}

static void update_any(const struct load *load, struct client *client)
{
	update_record(load, client, below(client, load->records));
}

/* Polls for new revisions, and now and then deletes those that they have replaced. Only the first client does this. */
static void watch(const struct backend *db, struct client *client)
{
	static long watched, compacted;
	if (client->writes == 1) {
		db->run(client, 2, "SELECT max(id) FROM revision", NULL, 0);
		watched = compacted = client->integer;
	}
	client->integer = watched;
	db->run(client, 3, "SELECT id, value FROM revision WHERE id > $1 ORDER BY id LIMIT 500", VALUES(integer(watched)));
	watched = client->integer;
	if (watched >= compacted + COMPACTION) {
		db->run(client, 4, "DELETE FROM revision WHERE id IN (SELECT previous FROM revision WHERE id > $1 AND id <= $2)",
			VALUES(integer(compacted), integer(watched)));
		compacted = watched;
	}
}

/* Reads a key's newest revision, and appends the next. Each client has its own keys, so that none conflict. */
static void kubernetes(const struct load *load, struct client *client)
{
	const struct backend *db = load->backend;
	char key[64], value[OBJECT_SIZE + 1];
	long record = popular(client, load->records / load->clients) * load->clients + client->number;
	snprintf(key, sizeof key, "/registry/pods/default/p%ld", FIRST_KEY + record);
	client->integer = 0;
	db->run(client, 0, "SELECT id, value FROM revision WHERE name = $1 ORDER BY id DESC LIMIT 1", VALUES(text(key)));
	if (client->integer == 0) {
		fail("a key is missing");
	}
	db->run(client, 1, "INSERT INTO revision(name, deleted, previous, value, former) VALUES ($1, 0, $2, $3, $4)",
		VALUES(text(key), integer(client->integer), random_text(client, value, sizeof value), text(client->text)));
	client->writes++;
	if (client->number == 0) {
		watch(db, client);
	}
}

/* Writes a list such as "c1, c2, c3". */
static const char *numbered(char list[MAX_TEXT], const char *prefix, long count)
{
	for (long i = 1, size = 0; i <= count; i++) {
		size += snprintf(list + size, MAX_TEXT - size, "%s%s%ld", i > 1 ? ", " : "", prefix, i);
	}
	return list;
}

static void select_wide(const struct load *load, struct client *client)
{
	char sql[2 * MAX_TEXT] = "SELECT", names[MAX_TEXT];
	long key = 1 + below(client, load->records);
	if (client->statements[0].number == 0) {
		snprintf(sql, sizeof sql, "SELECT wide.id, %s FROM wide WHERE wide.id = $1", numbered(names, "wide.c", load->parameter - 1));
	}
	load->backend->run(client, 0, sql, VALUES(integer(key)));
	if (client->integer != key) {
		fail("a row is missing");
	}
}

static void insert_wide(const struct load *load, struct client *client)
{
	char sql[3 * MAX_TEXT], names[MAX_TEXT], parameters[MAX_TEXT], texts[MAX_COLUMNS][11];
	dqlitepy_value values[MAX_COLUMNS];
	int count = (int)load->parameter - 1;
	snprintf(sql, sizeof sql, "INSERT INTO wide(%s) VALUES (%s)", numbered(names, "c", count), numbered(parameters, "$", count));
	for (int i = 0; i < count; i++) {
		values[i] = random_text(client, texts[i], sizeof texts[i]);
	}
	load->backend->run(client, 0, sql, values, count);
	client->writes++;
}

transaction *find_transaction(const char *name)
{
	static const struct {
		const char *name;
		transaction *run;
	} all[] = {
		{ "tpcb", tpcb }, { "ycsb", ycsb }, { "kubernetes", kubernetes },
		{ "update", update_any }, { "select", select_wide }, { "insert", insert_wide },
		{ "change", change_stock }, { "add", add }, { "order", order }, { "paced", paced_update }, { "reads", read_accounts },
	};
	for (size_t i = 0; i < sizeof all / sizeof *all; i++) {
		if (strcmp(name, all[i].name) == 0) {
			return all[i].run;
		}
	}
	fail("there is no such workload");
}
