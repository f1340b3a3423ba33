import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;

/**
 * Writes to ZooKeeper, for benchmarks/peers. Built by setup.sh.
 *
 * <p>ZkLoad write ENDPOINTS CONNECTIONS WRITERS VALUE_BYTES SECONDS KEYS
 *
 * <p>ZkLoad failover ENDPOINTS RATE SECONDS
 *
 * <p>Its input and output are those of load.py. TLS is set by system properties.
 */
public class ZkLoad {
    static ZooKeeper connect(String hosts) throws Exception {
        CountDownLatch up = new CountDownLatch(1);
        ZooKeeper client = new ZooKeeper(hosts, 10000, event -> {
            if (event.getState() == Watcher.Event.KeeperState.SyncConnected) up.countDown();
        });
        up.await();
        return client;
    }

    static void make(ZooKeeper client, String path, byte[] value) throws Exception {
        try {
            client.create(path, value, ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        } catch (KeeperException.NodeExistsException exists) {
            client.setData(path, value, -1);
        }
    }

    static boolean nextTurn() throws Exception {
        return System.in.read() == '\n';
    }

    static boolean begin() throws Exception {
        System.out.println("READY");
        return nextTurn();
    }

    static void write(String hosts, int connections, int writers, int size, double seconds, int keys)
        throws Exception {
        byte[] value = new byte[size];
        ZooKeeper[] clients = new ZooKeeper[connections];
        for (int i = 0; i < connections; i++) clients[i] = connect(hosts);
        Semaphore room = new Semaphore(256);
        for (int i = 0; i < writers; i++) {
            for (int k = 0; k < keys; k++) {
                room.acquire();
                clients[i % connections].create("/w" + i + "-" + k, value, ZooDefs.Ids.OPEN_ACL_UNSAFE,
                    CreateMode.PERSISTENT, (rc, path, context, name) -> room.release(), null);
            }
        }
        room.acquire(256);
        List<List<Long>> took = new ArrayList<>();
        AtomicLong stop = new AtomicLong();
        Semaphore[] go = new Semaphore[writers];
        Semaphore done = new Semaphore(0);
        for (int i = 0; i < writers; i++) {
            int me = i;
            List<Long> mine = new ArrayList<>();
            took.add(mine);
            go[me] = new Semaphore(0);
            new Thread(() -> {
                ZooKeeper client = clients[me % connections];
                try {
                    while (true) {
                        go[me].acquire();
                        for (long began; (began = System.nanoTime()) < stop.get();) {
                            client.setData("/w" + me + "-" + mine.size() % keys, value, -1);
                            mine.add(System.nanoTime() - began);
                        }
                        done.release();
                    }
                } catch (Exception error) {
                    throw new RuntimeException(error);
                }
            }).start();
        }
        double tookS = 0;
        for (boolean more = begin(); more; more = nextTurn()) {
            long start = System.nanoTime();
            stop.set(start + (long) (seconds * 1e9));
            for (Semaphore each : go) each.release();
            done.acquire(writers);
            tookS += (System.nanoTime() - start) / 1e9;
            long[] each = took.stream().flatMap(List::stream).mapToLong(Long::longValue).toArray();
            Arrays.sort(each);
            System.out.printf("{\"writes\": %d, \"seconds\": %.3f, \"p50_ms\": %.3f, \"p99_ms\": %.3f}%n", each.length,
                tookS, each[each.length / 2] / 1e6, each[each.length * 99 / 100] / 1e6);
        }
        // Sessions that are left would expire during the next load. Each close takes a while.
        Thread[] closing = new Thread[connections];
        for (int i = 0; i < connections; i++) {
            ZooKeeper client = clients[i];
            closing[i] = new Thread(() -> {
                try {
                    client.close();
                } catch (InterruptedException error) {
                    throw new RuntimeException(error);
                }
            });
            closing[i].start();
        }
        for (Thread thread : closing) thread.join();
    }

    /** Begins a write at a fixed rate; tells of each that was acknowledged when it began and ended. */
    static void failover(String hosts, double rate, double seconds) throws Exception {
        ZooKeeper client = connect(hosts);
        make(client, "/failover", new byte[1]);
        begin();
        List<String> done = new ArrayList<>();
        for (long end = System.nanoTime() + (long) (seconds * 1e9); System.nanoTime() < end;) {
            long began = System.currentTimeMillis();
            client.setData("/failover", new byte[1], -1, (rc, path, context, stat) -> {
                long ended = System.currentTimeMillis();
                synchronized (done) {
                    if (rc == 0) done.add("[" + began + "000000, " + ended + "000000]");
                }
            }, null);
            Thread.sleep((long) (1000 / rate));
        }
        Thread.sleep(2000);
        synchronized (done) {
            System.out.println(done);
        }
    }

    public static void main(String[] a) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            System.err.println(error);
            Runtime.getRuntime().halt(1);
        });
        if (a[0].equals("write")) {
            write(a[1], Integer.parseInt(a[2]), Integer.parseInt(a[3]), Integer.parseInt(a[4]), Double.parseDouble(a[5]),
                Integer.parseInt(a[6]));
        } else {
            failover(a[1], Double.parseDouble(a[2]), Double.parseDouble(a[3]));
        }
        System.out.flush();
        Runtime.getRuntime().halt(0);
    }
}
