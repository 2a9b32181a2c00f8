import org.springframework.boot.SpringApplication;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Registers with Consul by Spring Cloud's defaults, and reports what it discovers. */
@SpringBootConfiguration(proxyBeanMethods = false)
@EnableAutoConfiguration
@RestController
public class App {
  private final DiscoveryClient discovery;

  public App(DiscoveryClient discovery) {
    this.discovery = discovery;
  }

  @GetMapping("/")
  public String discovered() {
    StringBuilder out = new StringBuilder();
    for (String name : discovery.getServices()) {
      discovery.getInstances(name).forEach(i -> out.append(name + "=" + i.getUri() + "\n"));
    }
    return out.toString();
  }

  public static void main(String[] args) {
    SpringApplication.run(App.class, args);
  }
}
