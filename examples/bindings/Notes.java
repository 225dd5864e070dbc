// A member of a cluster in Java, with JNA:   java -cp jna.jar Notes.java 'file:notes.db?dir=data&address=127.0.0.1:9001'
// It stores the words of each input line in one transaction. The line "list" prints all of them.
import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.jna.*;
import java.io.PrintStream;
import java.util.*;

// A session has one transaction, so threads that share this object take turns.
public class Notes {
    interface Dqlitepy extends Library {
        int dqlitepy_open(byte[] uri, long[] session);
        int dqlitepy_session_prepare(long session, byte[] sql, long size, long[] statement, long[] used);
        int dqlitepy_statement_bind_text(long statement, int index, byte[] text, long size);
        int dqlitepy_statement_query(long statement, long[] rows);
        int dqlitepy_rows_step(long rows);
        int dqlitepy_rows_column_text(long rows, int column, long[] text, long[] size);
        int dqlitepy_rows_close(long rows);
        int dqlitepy_statement_finalize(long statement);
        int dqlitepy_session_rollback(long session);
        int dqlitepy_session_close(long session);
        int dqlitepy_shutdown();
        Pointer dqlitepy_last_error();
        Pointer dqlitepy_handle_last_error(long handle);
        void dqlitepy_free(Pointer pointer);
    }

    static final int OK = 0, ROW = 200, DONE = 201;
    static final Dqlitepy C = Native.load(System.getenv().getOrDefault("DQLITEPY_LIBRARY", "libdqlitepy.so.0"), Dqlitepy.class);
    private final long[] session = {0};

    Notes(String uri) {
        check(C.dqlitepy_open(utf8(uri), session));
    }

    // JNA can encode a String argument in the locale's character set, despite its OPTION_STRING_ENCODING.
    private static byte[] utf8(String text) {
        return (text + "\0").getBytes(UTF_8);
    }

    // Asks the session if there is one, because a virtual thread can move to another system thread between two calls.
    private int check(int code) {
        if (code == OK || code == ROW || code == DONE) return code;
        Pointer message = session[0] != 0 ? C.dqlitepy_handle_last_error(session[0]) : C.dqlitepy_last_error();
        String text = message == null ? "" : message.getString(0, "UTF-8");
        C.dqlitepy_free(message);
        throw new IllegalStateException("code " + code + ": " + text);
    }

    // Runs one statement with texts for its parameters, and returns the texts in its first column.
    synchronized List<String> run(String sql, String... values) {
        long[] statement = {0}, rows = {0}, text = {0}, size = {0};
        try {
            check(C.dqlitepy_session_prepare(session[0], utf8(sql), -1, statement, size));
            if (size[0] < sql.stripTrailing().getBytes(UTF_8).length) throw new IllegalArgumentException("more than one statement");
            for (int i = 0; i < values.length; i++)
                check(C.dqlitepy_statement_bind_text(statement[0], i + 1, utf8(values[i]), values[i].getBytes(UTF_8).length));
            check(C.dqlitepy_statement_query(statement[0], rows));
            var result = new ArrayList<String>();
            while (check(C.dqlitepy_rows_step(rows[0])) == ROW) {
                check(C.dqlitepy_rows_column_text(rows[0], 0, text, size)); // borrowed, and without a NUL
                result.add(text[0] == 0 ? null : new String(new Pointer(text[0]).getByteArray(0, (int) size[0]), UTF_8));
            }
            return result;
        } finally {
            C.dqlitepy_rows_close(rows[0]);
            C.dqlitepy_statement_finalize(statement[0]);
        }
    }

    // Commits all of `work` or nothing. After code 101 (UNKNOWN) it may be committed, so look before you repeat it.
    synchronized void transaction(Runnable work) {
        run("BEGIN IMMEDIATE");
        try {
            work.run();
            run("COMMIT");
        } catch (Throwable error) {
            C.dqlitepy_session_rollback(session[0]);
            throw error;
        }
    }

    String answer(String line) {
        try {
            run("CREATE TABLE IF NOT EXISTS note (text TEXT NOT NULL)"); // not at the start, when other hosts may still be down
            if (line.equals("list")) return String.join(" ", run("SELECT text FROM note ORDER BY rowid"));
            transaction(() -> new Scanner(line).forEachRemaining(word -> run("INSERT INTO note VALUES (?)", word)));
            return "ok";
        } catch (IllegalStateException error) { // it must not end the process, because the cluster needs its node
            return "failed: " + error.getMessage();
        }
    }

    synchronized void shutdown() {
        C.dqlitepy_session_close(session[0]);
        session[0] = 0;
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
