/* The figures of the process, of a node and of a client, and what else a client sets. */
#include "check.h"

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static void expect(char *text, const char *part)
{
	CHECK(text != NULL);
	if (strstr(text, part) == NULL)
		check_fail(__FILE__, __LINE__, "%s is not in %.2000s", part, text);
	dqlitepy_free(text);
}

static void figures(void)
{
	const char *address = free_address();
	dqlitepy_handle node = running_node(path_in_test_dir("node"), address), session = 0, statement = 0, client = 0;
	CHECK_OK(dqlitepy_session_open(node, "app.db", &session));
	CHECK_OK(dqlitepy_session_exec(session, "CREATE TABLE t(a)", -1, NULL, NULL));
	CHECK_OK(dqlitepy_session_prepare(session, "INSERT INTO t VALUES (?)", -1, &statement, NULL));
	CHECK_OK(dqlitepy_statement_bind_null(statement, 1));
	CHECK_OK(dqlitepy_statement_exec(statement, NULL, NULL));
	CHECK_OK(dqlitepy_statement_finalize(statement));

	char *text = NULL;
	CHECK_OK(dqlitepy_node_metrics(node, DQLITEPY_METRICS_JSON, &text));
	expect(text, "\"dqlitepy_node_rows_changed_total\"");
	CHECK_OK(dqlitepy_node_metrics(node, DQLITEPY_METRICS_PROMETHEUS, &text));
	expect(text, "# TYPE dqlitepy_node_calls_total counter\n");
	CHECK_OK(dqlitepy_metrics(DQLITEPY_METRICS_PROMETHEUS, &text));
	expect(text, dqlitepy_version_string());
	CHECK_OK(dqlitepy_client_create(address, &client));
	CHECK_OK(dqlitepy_client_metrics(client, DQLITEPY_METRICS_JSON, &text));
	expect(text, "\"dqlitepy_client_calls_total\"");

	CHECK_OK(dqlitepy_client_set_weight(client, address, 3));
	unsigned long long weight = 0;
	CHECK_OK(dqlitepy_client_describe(client, address, NULL, &weight));
	CHECK_INT(weight, 3);
	CHECK_INT(dqlitepy_client_assign(client, 99, 0), DQLITEPY_NOTFOUND);
	CHECK_OK(dqlitepy_client_close(client));

	text = (char *)"before";
	CHECK_INT(dqlitepy_node_metrics(node, 2, &text), DQLITEPY_INVALID);
	CHECK(text == NULL);
	CHECK_INT(dqlitepy_metrics(-1, &text), DQLITEPY_INVALID);
	CHECK_INT(dqlitepy_metrics(DQLITEPY_METRICS_JSON, NULL), DQLITEPY_INVALID);
	CHECK_INT(dqlitepy_client_metrics(node, DQLITEPY_METRICS_JSON, &text), DQLITEPY_INVALID);
	CHECK_OK(dqlitepy_session_close(session));
	dqlitepy_node_destroy(node);
	CHECK_INT(dqlitepy_node_metrics(node, DQLITEPY_METRICS_JSON, &text), DQLITEPY_NOTFOUND);
}

/* Whether the node whose figures come first runs. */
static int is_up(void *unused)
{
	(void)unused;
	long long up = metric_value(0, "dqlitepy_node_up{");
	CHECK(up >= 0);
	return up == 1;
}

/* It is up although nobody has waited for its start to end, and another handle of it was never started. */
static void started_in_the_background(void)
{
	const char *address = free_address(), *dir = path_in_test_dir("node");
	dqlitepy_handle idle = 0, node = 0;
	CHECK_OK(dqlitepy_node_create(1, address, dir, &idle));
	CHECK_OK(dqlitepy_node_create(1, address, dir, &node));
	CHECK_INT(is_up(NULL), 0);
	CHECK_OK(dqlitepy_node_set_start_timeout(node, 1));
	dqlitepy_node_start(node);
	WAIT_UNTIL(20, is_up, NULL);
	dqlitepy_node_destroy(node);
	dqlitepy_node_destroy(idle);
}

/* The value of the node's counter of calls that write. */
static long long writes(const char *address)
{
	long long value = metric_value(0, "dqlitepy_node_calls_total{id=\"1\",address=\"%s\",about=\"write\"}", address);
	CHECK(value >= 0);
	return value;
}

/* Prometheus would take a lower value for a new process. Handles come and go while the node runs, and the node does, too. */
static void counters_never_decrease(void)
{
	const char *address = free_address(), *dir = path_in_test_dir("node");
	dqlitepy_handle node = running_node(dir, address), second;
	CHECK_EXEC(node, "CREATE TABLE t(a)");
	for (int i = 1; i <= 3; i++) {
		second = running_node(dir, address);
		for (int j = 0; j < 5; j++)
			CHECK_EXEC(second, "INSERT INTO t VALUES(1)");
		CHECK_INT(writes(address), 1 + 5 * i);
		dqlitepy_node_destroy(second);
		CHECK_INT(writes(address), 1 + 5 * i);
	}
	CHECK_OK(dqlitepy_node_stop(node));
	CHECK_INT(writes(address), 16);
	dqlitepy_node_destroy(node);
	node = running_node(dir, address);
	CHECK_INT(writes(address), 16);
	dqlitepy_node_destroy(node);
}

static const struct test tests[] = {
	{ "counters_never_decrease", counters_never_decrease, 0 },
	{ "figures", figures, 0 },
	{ "started_in_the_background", started_in_the_background, 0 },
	{ NULL, NULL, 0 },
};

int main(int argc, char **argv)
{
	return check_main(argc, argv, tests);
}
