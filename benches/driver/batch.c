/* The rows of benches/load.py as one batch, with the time that binding them takes. */
#include <stdio.h>
#include <stdlib.h>

#include "bench.h"

int mode_batch(const struct library *library, const char *dir, long rows)
{
	char address[64], (*texts)[40] = calloc((size_t)rows, sizeof *texts);
	handle session, insert, node = node_up(library, dir, address);
	if (texts == NULL) {
		die("batch", "no memory");
	}
	for (long i = 0; i < rows; i++) {
		snprintf(texts[i], sizeof *texts, "text number %ld", i);
	}
	run(library, node, ORM_TABLE);
	must(library, "session", library->session_open(node, "bench.db", &session));
	must(library, "prepare", library->session_prepare(session, "INSERT INTO t VALUES (?, ?, ?, ?)", -1, &insert, NULL));
	double began = now();
	for (long i = 0; i < rows; i++) {
		must(library, "bind", library->statement_bind_int64(insert, 1, i));
		must(library, "bind", library->statement_bind_text(insert, 2, texts[i], -1));
		must(library, "bind", library->statement_bind_double(insert, 3, (double)i / 2));
		must(library, "bind", library->statement_bind_int64(insert, 4, i % 7));
		must(library, "add", library->statement_add_batch(insert));
	}
	int64_t changed;
	must(library, "batch", library->statement_exec_batch(insert, &changed));
	printf("call=load_batch who=library n=1 ops_s=%.0f\n", (double)changed / (now() - began));
	library->session_close(session);
	library->node_destroy(node);
	free(texts);
	return 0;
}
