import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.grpc.netty.GrpcSslContexts;
import java.io.File;
import javax.net.ssl.SSLException;

/** Connects to a cluster of `ostraka init`. Arguments: URLs with commas, and a user's folder. */
public class Connect {
  static Client connect(String[] endpoints, String folder) throws SSLException {
    var tls =
        GrpcSslContexts.forClient()
            .trustManager(new File(folder, "ca.crt"))
            .keyManager(new File(folder, "client.crt"), new File(folder, "client.key"))
            .build();
    return Client.builder().endpoints(endpoints).sslContext(tls).build();
  }

  public static void main(String[] args) throws Exception {
    try (var client = connect(args[0].split(","), args[1])) {
      var kv = client.getKVClient();
      var key = ByteSequence.from("/shop/java", UTF_8);
      kv.put(key, ByteSequence.from("hello from Java", UTF_8)).get(30, SECONDS);
      var reply = kv.get(key).get(30, SECONDS);
      System.out.println(reply.getKvs().get(0).getValue().toString(UTF_8));
    }
  }
}
