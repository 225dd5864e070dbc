// A member of a cluster in Java, with JNA:   java -cp jna.jar Notes.java DIR ADDRESS ADDRESS,ADDRESS,ADDRESS
// It stores each line of its input as a note. The line "list" prints all notes.
import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.jna.Library;
import com.sun.jna.Native;
import com.sun.jna.Pointer;
import java.io.PrintStream;
import java.util.Map;
import java.util.Scanner;
import java.util.function.ToIntFunction;

public class Notes {
    interface Dqlitepy extends Library {
        Pointer dqlitepy_last_error();
        void dqlitepy_free(Pointer pointer);
        long dqlitepy_generate_node_id(String address);
        int dqlitepy_node_create_with_cluster(long id, String address, String dir, String cluster, long[] node);
        int dqlitepy_node_start(long node);
        void dqlitepy_node_destroy(long node);
        int dqlitepy_session_open(long node, String database, long[] session);
        int dqlitepy_session_exec(long session, String sql, long size, long[] rowid, long[] changes);
        int dqlitepy_session_query(long session, String sql, long size, long[] rows);
        int dqlitepy_session_prepare(long session, String sql, long size, long[] statement, long[] tail);
        int dqlitepy_session_close(long session);
        int dqlitepy_statement_bind_text(long statement, int index, String text, long size);
        int dqlitepy_statement_exec(long statement, long[] rowid, long[] changes);
        int dqlitepy_statement_finalize(long statement);
        int dqlitepy_rows_step(long rows);
        int dqlitepy_rows_column_text(long rows, int column, Pointer[] text, long[] size);
        int dqlitepy_rows_close(long rows);
    }

    static final int OK = 0, ROW = 200, DONE = 201;
    static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);
    // Without the option, JNA encodes strings in the locale's character set.
    static final Dqlitepy C = Native.load(System.getenv().getOrDefault("DQLITEPY_LIBRARY", "libdqlitepy.so.0"),
            Dqlitepy.class, Map.of(Library.OPTION_STRING_ENCODING, "UTF-8"));

    // A virtual thread can move to another system thread between two calls. Use dqlitepy_handle_last_error there.
    static int check(int code) {
        if (code == OK || code == ROW || code == DONE) return code;
        Pointer message = C.dqlitepy_last_error();
        String text = message == null ? "" : message.getString(0, "UTF-8");
        C.dqlitepy_free(message);
        throw new IllegalStateException("code " + code + ": " + text);
    }

    // Returns the handle or size that the call writes into its output parameter.
    static long output(ToIntFunction<long[]> call) {
        long[] out = {0};
        check(call.applyAsInt(out));
        return out[0];
    }

    static void list(long session) {
        long rows = output(out -> C.dqlitepy_session_query(session, "SELECT text FROM note ORDER BY rowid", -1, out));
        try {
            while (check(C.dqlitepy_rows_step(rows)) == ROW) {
                Pointer[] text = {null};
                int size = (int) output(out -> C.dqlitepy_rows_column_text(rows, 0, text, out));
                OUT.println(size == 0 ? "" : new String(text[0].getByteArray(0, size), UTF_8));
            }
        } finally {
            C.dqlitepy_rows_close(rows);
        }
    }

    public static void main(String[] args) {
        String dir = args[0], address = args[1], cluster = args[2];
        long id = C.dqlitepy_generate_node_id(address);
        long node = output(out -> C.dqlitepy_node_create_with_cluster(id, address, dir, cluster, out));
        check(C.dqlitepy_node_start(node));
        long session = output(out -> C.dqlitepy_session_open(node, "notes.db", out));
        check(C.dqlitepy_session_exec(session, "CREATE TABLE IF NOT EXISTS note (text)", -1, null, null));
        long insert = output(out -> C.dqlitepy_session_prepare(session, "INSERT INTO note VALUES (?)", -1, out, null));
        OUT.println("ok");
        for (Scanner input = new Scanner(System.in, UTF_8); input.hasNextLine(); ) {
            String line = input.nextLine();
            if (line.equals("list")) {
                list(session);
            } else {
                check(C.dqlitepy_statement_bind_text(insert, 1, line, line.getBytes(UTF_8).length));
                check(C.dqlitepy_statement_exec(insert, null, null));
            }
            OUT.println("ok");
        }
        C.dqlitepy_statement_finalize(insert);
        C.dqlitepy_session_close(session);
        C.dqlitepy_node_destroy(node);
    }
}
