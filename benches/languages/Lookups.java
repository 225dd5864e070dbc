import com.sun.jna.Native;

/** The Java program of benches/languages.py. */
public class Lookups {
    static native int dqlitepy_open(String uri, long[] session);
    static native int dqlitepy_session_query(long session, String sql, long size, long[] rows);
    static native int dqlitepy_rows_step(long rows);
    static native int dqlitepy_rows_close(long rows);

    static final int OK = 0, ROW = 200;

    static void expect(int wanted, int code) {
        if (code != wanted) throw new IllegalStateException("code " + code);
    }

    public static void main(String[] arguments) throws Exception {
        Native.register(arguments[0]);
        long[] session = {0}, rows = {0};
        expect(OK, dqlitepy_open(arguments[1], session));
        while (System.in.read() >= 0) {
            for (int left = Integer.parseInt(arguments[3]); left > 0; left--) {
                expect(OK, dqlitepy_session_query(session[0], arguments[2], -1, rows));
                expect(ROW, dqlitepy_rows_step(rows[0]));
                expect(OK, dqlitepy_rows_close(rows[0]));
            }
            System.out.println();
        }
    }
}
