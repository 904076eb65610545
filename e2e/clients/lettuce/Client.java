import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SocketOptions;
import io.lettuce.core.TimeoutOptions;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisAdvancedClusterCommands;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import java.time.Duration;
import java.util.Arrays;

/**
 * Writes KEY again and again through Lettuce, and prints a line for each try: {@code Client SEEDS KEY [OLD]}.
 * With OLD, a try first reads that key, and fails if it is missing.
 *
 * <ul>
 *   <li>The timeouts: a lost node sends no reset, and by default a command waits for 60 s and a connection for 10 s.
 *   <li>{@code enablePeriodicRefresh}: a lost node redirects nobody, so nothing else shows the new owner.
 *   <li>{@code nodeFilter}: {@code scan} and {@code keys} go to every primary, also to one that was scaled away.
 * </ul>
 */
class Client {
  public static void main(String[] arguments) throws InterruptedException {
    var timeout = Duration.ofMillis(500);
    var seeds = Arrays.stream(arguments[0].split(",")).map(seed -> RedisURI.create("redis://" + seed)).toList();
    seeds.forEach(seed -> seed.setTimeout(timeout));
    var client = RedisClusterClient.create(seeds);
    client.setOptions(ClusterClientOptions.builder()
        .socketOptions(SocketOptions.builder().connectTimeout(timeout).build())
        .timeoutOptions(TimeoutOptions.enabled(timeout))
        .topologyRefreshOptions(ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(1)).build())
        .nodeFilter(node -> !node.getSlots().isEmpty() || !node.is(NodeFlag.FAIL))
        .build());
    RedisAdvancedClusterCommands<String, String> store = null;
    while (true) {
      try {
        if (store == null) {
          store = client.connect().sync();
        }
        if (arguments.length > 2 && store.get(arguments[2]) == null) {
          throw new RedisException(arguments[2] + " is missing");
        }
        store.set(arguments[1], "value");
        System.out.println("ok");
      } catch (RedisException error) {
        System.out.println("error " + String.valueOf(error.getMessage()).replaceAll("\\s+", " "));
      }
      Thread.sleep(10);
    }
  }
}
