// Answers the input as Notes does, but on four threads that share the object, and under constant garbage collection.
// Each collection prints a dot to stderr.
import java.util.Scanner;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

public class Collecting {
    public static void main(String[] args) {
        var notes = new Notes(args[0]);
        // Without the pause, other threads would hardly run.
        Executors.newScheduledThreadPool(1).scheduleWithFixedDelay(() -> {
            System.gc();
            System.err.print('.');
        }, 0, 5, TimeUnit.MILLISECONDS);
        var pool = Executors.newFixedThreadPool(4);
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            String line = input.nextLine();
            pool.execute(() -> System.out.println(notes.answer(line)));
        }
        notes.shutdown();
        System.exit(0);
    }
}
