// A member of a cluster in Java 17, with JNA:   java -cp jna.jar Notes.java 'file:notes.db?dir=data&address=127.0.0.1:9001'
// It stores the words of each input line in one transaction. The line "list" prints all of them.
// To use JDBC instead, see docs/using/extension.md#java.
import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.jna.*;
import java.io.PrintStream;
import java.util.*;

// Threads may share this object.
public class Notes {
    interface Work extends Callback {
        int run(Pointer data, long session);
    }

    static class Failure extends IllegalStateException {
        final int code;

        Failure(int code, String message) {
            super("code " + code + ": " + message);
            this.code = code;
        }
    }

    interface Dqlitepy extends Library {
        int dqlitepy_open(byte[] uri, long[] session);
        int dqlitepy_session_prepare(long session, byte[] sql, long size, long[] statement, long[] used);
        int dqlitepy_statement_bind_text(long statement, int index, byte[] text, long size);
        int dqlitepy_statement_bind_blob(long statement, int index, byte[] data, long size);
        int dqlitepy_statement_bind_int64(long statement, int index, long value);
        int dqlitepy_statement_bind_double(long statement, int index, double value);
        int dqlitepy_statement_bind_null(long statement, int index);
        int dqlitepy_statement_parameter_count(long statement, int[] count);
        int dqlitepy_statement_query(long statement, long[] rows);
        int dqlitepy_rows_step(long rows);
        int dqlitepy_rows_column_count(long rows, int[] count);
        int dqlitepy_rows_column_type(long rows, int column, int[] type);
        int dqlitepy_rows_column_int64(long rows, int column, long[] value);
        int dqlitepy_rows_column_double(long rows, int column, double[] value);
        int dqlitepy_rows_column_blob(long rows, int column, long[] data, long[] size);
        int dqlitepy_rows_close(long rows);
        int dqlitepy_statement_finalize(long statement);
        int dqlitepy_session_run_transaction(long session, Work work, Pointer data);
        int dqlitepy_session_close(long session);
        int dqlitepy_shutdown();
        Pointer dqlitepy_last_error();
        void dqlitepy_free(Pointer pointer);
    }

    static final int OK = 0, ROW = 200, DONE = 201, FLOAT = 2, TEXT = 3, BLOB = 4, NULL = 5, ISO8601 = 10;
    static final Dqlitepy C = Native.load(System.getenv().getOrDefault("DQLITEPY_LIBRARY", "libdqlitepy.so.0"), Dqlitepy.class);
    private final long[] session = {0};

    Notes(String uri) {
        check(C.dqlitepy_open(utf8(uri), session));
    }

    // JNA can encode a String argument in the locale's character set, despite its OPTION_STRING_ENCODING.
    private static byte[] utf8(String text) {
        return (text + "\0").getBytes(UTF_8);
    }

    // The message belongs to the system thread. A virtual thread that moves to another one just now gets only the right code.
    private static int check(int code) {
        if (code == OK || code == ROW || code == DONE) return code;
        Pointer message = C.dqlitepy_last_error();
        String text = message == null ? "" : message.getString(0, "UTF-8");
        C.dqlitepy_free(message);
        throw new Failure(code, text);
    }

    private static int bind(long statement, int index, Object value) {
        if (value == null) return C.dqlitepy_statement_bind_null(statement, index);
        if (value instanceof Integer number) return C.dqlitepy_statement_bind_int64(statement, index, number);
        if (value instanceof Long number) return C.dqlitepy_statement_bind_int64(statement, index, number);
        if (value instanceof Double number) return C.dqlitepy_statement_bind_double(statement, index, number);
        if (value instanceof String text) return C.dqlitepy_statement_bind_text(statement, index, utf8(text), utf8(text).length - 1);
        if (value instanceof byte[] bytes) return C.dqlitepy_statement_bind_blob(statement, index, bytes, bytes.length);
        throw new IllegalArgumentException("SQL cannot store a " + value.getClass().getName());
    }

    private static Object column(long rows, int column) {
        int[] type = {0};
        long[] value = {0}, size = {0};
        check(C.dqlitepy_rows_column_type(rows, column, type));
        switch (type[0]) {
            case NULL:
                return null;
            case FLOAT:
                double[] real = {0};
                check(C.dqlitepy_rows_column_double(rows, column, real));
                return real[0];
            case TEXT, ISO8601, BLOB:
                check(C.dqlitepy_rows_column_blob(rows, column, value, size)); // borrowed, and without a NUL
                byte[] bytes = new Pointer(value[0]).getByteArray(0, (int) size[0]);
                return type[0] == BLOB ? bytes : new String(bytes, UTF_8);
            default:
                check(C.dqlitepy_rows_column_int64(rows, column, value));
                return value[0];
        }
    }

    // Runs one statement, and returns its rows. A value is null, a Long, a Double, a String or a byte[].
    List<Object[]> run(String sql, Object... values) {
        long[] statement = {0}, rows = {0}, used = {0};
        int[] count = {0};
        try {
            check(C.dqlitepy_session_prepare(session[0], utf8(sql), -1, statement, used));
            if (used[0] < sql.stripTrailing().getBytes(UTF_8).length) throw new IllegalArgumentException("more than one statement");
            check(C.dqlitepy_statement_parameter_count(statement[0], count));
            if (count[0] != values.length) throw new IllegalArgumentException("the statement needs " + count[0] + " values");
            for (int i = 0; i < values.length; i++) check(bind(statement[0], i + 1, values[i]));
            check(C.dqlitepy_statement_query(statement[0], rows));
            check(C.dqlitepy_rows_column_count(rows[0], count));
            var result = new ArrayList<Object[]>();
            while (check(C.dqlitepy_rows_step(rows[0])) == ROW) {
                var row = new Object[count[0]];
                Arrays.setAll(row, at -> column(rows[0], at));
                result.add(row);
            }
            return result;
        } finally {
            C.dqlitepy_rows_close(rows[0]);
            C.dqlitepy_statement_finalize(statement[0]);
        }
    }

    // Commits all of `work` or nothing, while other threads wait for the session. Repeats `work` after a lost leader.
    // After code 101 (UNKNOWN) it may be committed, so look before you repeat it.
    void transaction(Runnable work) {
        Throwable[] thrown = {null};
        int code = C.dqlitepy_session_run_transaction(session[0], (data, db) -> {
            try {
                thrown[0] = null;
                work.run();
                return OK;
            } catch (Throwable error) { // JNA would return 0 for it, which commits
                thrown[0] = error;
                return error instanceof Failure failure ? failure.code : -1;
            }
        }, null);
        if (thrown[0] != null) throw thrown[0] instanceof RuntimeException error ? error : new RuntimeException(thrown[0]);
        check(code);
    }

    String answer(String line) {
        try {
            run("CREATE TABLE IF NOT EXISTS note (text TEXT NOT NULL)"); // not at the start, when other hosts may still be down
            if (line.equals("list"))
                return String.join(" ", run("SELECT text FROM note ORDER BY rowid").stream().map(row -> "" + row[0]).toList());
            transaction(() -> new Scanner(line).forEachRemaining(word -> run("INSERT INTO note VALUES (?)", word)));
            return "ok";
        } catch (Failure error) { // it must not end the process, because the cluster needs its node
            return "failed: " + error.getMessage();
        }
    }

    void shutdown() {
        C.dqlitepy_session_close(session[0]);
        check(C.dqlitepy_shutdown()); // a leader hands over first
    }

    public static void main(String[] args) {
        if (args.length != 1) throw new IllegalArgumentException("usage: Notes URI");
        var notes = new Notes(args[0]);
        Runtime.getRuntime().addShutdownHook(new Thread(notes::shutdown)); // also runs after SIGINT and SIGTERM
        var out = new PrintStream(System.out, true, UTF_8);
        for (var input = new Scanner(System.in, UTF_8); input.hasNextLine(); ) out.println(notes.answer(input.nextLine()));
    }
}
