// Checks the values and the failed transactions of Notes, and prints "ok".
import java.util.Arrays;
import java.util.List;

public class Values {
    static boolean fails(Runnable work) {
        try {
            work.run();
            return false;
        } catch (RuntimeException error) {
            return true;
        }
    }

    static void require(boolean condition) {
        if (!condition) throw new AssertionError();
    }

    public static void main(String[] args) {
        var db = new Notes(args[0]);
        Object[] values = {null, Long.MAX_VALUE, 1.5, "gr\u00f6", "", new byte[] {0, -1}, new byte[0]};
        require(Arrays.deepEquals(db.run("SELECT ?, ?, ?, ?, ?, ?, ?", values).get(0), values));
        db.run("CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK)");
        String insert = "INSERT INTO t VALUES (?)";
        require(fails(() -> db.run(insert)));
        require(fails(() -> db.transaction(() -> List.of(1, 1, 2).forEach(a -> fails(() -> db.run(insert, a))))));
        require(fails(() -> db.transaction(() -> require(db.run(insert, 1) == null))));
        db.transaction(() -> db.run(insert, 3));
        require(Arrays.equals(db.run("SELECT count(*), sum(a) FROM t").get(0), new Object[] {1L, 3L}));
        System.out.println("ok");
    }
}
