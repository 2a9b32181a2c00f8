import java.net.URI;

/** Prints the response to an HTTP request to the host in the first argument. */
public class Get {
  public static void main(String[] args) throws Exception {
    URI.create("http://" + args[0] + "/").toURL().openStream().transferTo(System.out);
  }
}
