/*
 * The glue's encrypted streams on a loop of libuv's, with a session that changes nothing: callbacks and memory of writes to
 * connections that end.
 */
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <unistd.h>

#include "glue/connections/connections_glue.h"
#include "glue/raft/raft_glue.h"

/* The engine has one of its own, which ends nothing. */
#undef CHECK
#include "check.h"

/* --- functions of the engine --- */

void *raft_malloc(size_t size)
{
	return malloc(size);
}

void raft_free(void *block)
{
	free(block);
}

void glue_deltas_forget(const uv_handle_t *stream)
{
	(void)stream;
}

/* Used only for connections that a node dials. */
int transport__stream(struct uv_loop_s *loop, int fd, struct uv_stream_s **stream)
{
	(void)loop, (void)fd, (void)stream;
	return UV_ENOSYS;
}

/* --- a session that sends what it is given, and drops what it receives --- */

static unsigned released;

static bool receive(void *session, const uint8_t *bytes, size_t size)
{
	(void)session, (void)bytes, (void)size;
	return true;
}

static bool has_none(void *session)
{
	(void)session;
	return false;
}

static size_t read_none(void *session, uint8_t *into, size_t room)
{
	(void)session, (void)into, (void)room;
	return 0;
}

static size_t copy(void *session, const struct iovec *bufs, unsigned n, uint8_t *into, size_t room)
{
	size_t size = 0;
	(void)session;
	for (unsigned i = 0; i < n; i++) {
		CHECK(bufs[i].iov_len <= room - size);
		memcpy(into + size, bufs[i].iov_base, bufs[i].iov_len);
		size += bufs[i].iov_len;
	}
	return size;
}

static void count_release(void *session)
{
	(void)session;
	released++;
}

static const struct glue_session_functions functions = {
	.receive = receive,
	.has_data = has_none,
	.read = read_none,
	.seal = copy,
	.has_more = has_none,
	.release = count_release,
};

/* --- a connection --- */

static uv_loop_t loop;
static int peer;

static uv_stream_t *connected_stream(void)
{
	const char *address = free_address();
	int listener = tcp_listen(address);
	struct glue_cipher cipher = { .session = &released, .functions = &functions };
	CHECK_INT(uv_loop_init(&loop), 0);
	uv_tcp_t *tcp = glue_stream_new();
	CHECK_INT(uv_tcp_init(&loop, tcp), 0);
	CHECK_INT(uv_tcp_open(tcp, tcp_connect(address)), 0);
	peer = accept(listener, NULL, NULL);
	CHECK(peer >= 0);
	close(listener);
	CHECK_INT(glue_stream_encrypt((uv_stream_t *)tcp, &cipher), 0);
	return (uv_stream_t *)tcp;
}

static int last_status;
static unsigned ended;

static void note_end(uv_write_t *req, int status)
{
	(void)req;
	last_status = status;
	ended++;
}

/* Nothing may be left: neither a handle in the loop, nor the session. */
static void close_loop(void)
{
	uv_run(&loop, UV_RUN_DEFAULT);
	CHECK_INT(uv_loop_close(&loop), 0);
	CHECK_INT(released, 1);
}

static void alloc_buffer(uv_handle_t *handle, size_t suggested, uv_buf_t *buf)
{
	static char bytes[64];
	(void)handle, (void)suggested;
	*buf = uv_buf_init(bytes, sizeof bytes);
}

static void note_reset(uv_stream_t *stream, ssize_t n, const uv_buf_t *buf)
{
	(void)stream, (void)buf;
	last_status = (int)n;
}

/* As the kernel of a killed peer does it. */
static uv_stream_t *reset_stream(void)
{
	uv_stream_t *stream = connected_stream();
	struct linger at_once = { .l_onoff = 1 };
	CHECK_INT(glue_stream_read_start(stream, alloc_buffer, note_reset), 0);
	CHECK_INT(setsockopt(peer, SOL_SOCKET, SO_LINGER, &at_once, sizeof at_once), 0);
	close(peer);
	while (last_status == 0) {
		uv_run(&loop, UV_RUN_ONCE);
	}
	CHECK_INT(last_status, UV_ECONNRESET);
	return stream;
}

static void free_stream(uv_handle_t *handle)
{
	raft_free(handle);
}

/* --- tests --- */

static char bytes[8 << 20];

static void a_write_to_a_reset_connection_fails_in_its_callback(void)
{
	uv_stream_t *stream = reset_stream();
	uv_write_t writes[2];
	uv_buf_t buf = uv_buf_init(bytes, 8);
	for (int i = 0; i < 2; i++) {
		CHECK_INT(glue_stream_write(&writes[i], stream, &buf, 1, note_end), 0);
	}
	CHECK_INT(ended, 0);
	uv_run(&loop, UV_RUN_NOWAIT);
	CHECK_INT(ended, 2);
	CHECK_INT(last_status, UV_EPIPE);
	glue_stream_close((uv_handle_t *)stream, free_stream);
	close_loop();
}

static void close_unless_closing(uv_handle_t *handle, void *data)
{
	(void)data;
	if (!uv_is_closing(handle)) {
		uv_close(handle, NULL);
	}
}

/* A node that stops closes its streams, and then, without callbacks, all handles that are left in the loop. */
static void a_stop_after_such_a_write_frees_everything(void)
{
	uv_stream_t *stream = reset_stream();
	uv_write_t write;
	uv_buf_t buf = uv_buf_init(bytes, 8);
	CHECK_INT(glue_stream_write(&write, stream, &buf, 1, note_end), 0);
	glue_stream_close((uv_handle_t *)stream, free_stream);
	uv_walk(&loop, close_unless_closing, NULL);
	close_loop();
	CHECK_INT(ended, 1);
	CHECK_INT(last_status, UV_ECANCELED);
}

/* The socket has taken the first pieces when the stream closes, and the others were never handed to libuv. */
static void a_close_ends_a_message_that_is_sent_in_part(void)
{
	uv_stream_t *stream = connected_stream();
	uv_write_t write;
	uv_buf_t buf = uv_buf_init(bytes, sizeof bytes);
	CHECK_INT(glue_stream_write(&write, stream, &buf, 1, note_end), 0);
	glue_stream_close((uv_handle_t *)stream, free_stream);
	close_loop();
	CHECK_INT(ended, 1);
	CHECK_INT(last_status, UV_ECANCELED);
}

int main(int argc, char **argv)
{
	static const struct test tests[] = {
		{ "a_write_to_a_reset_connection_fails_in_its_callback", a_write_to_a_reset_connection_fails_in_its_callback, 0 },
		{ "a_stop_after_such_a_write_frees_everything", a_stop_after_such_a_write_frees_everything, 0 },
		{ "a_close_ends_a_message_that_is_sent_in_part", a_close_ends_a_message_that_is_sent_in_part, 0 },
		{ NULL, NULL, 0 },
	};
	return check_main(argc, argv, tests);
}
