// Starts the slowest queries of the first page, so that the leader works on them while the other modules load.
import { prefetch, session } from "./api.js";
import { route } from "./state.js";

const { parts: [section = "services", service, , instance], params } = route.get();
if (session.get() && !params.has("code") && section === "services" && !instance) {
  if (service) {
    prefetch("ServiceAPIService/GetStatus", { service, omitInstances: true });
    prefetch("DiscoveryAPIService/ListInstances", { service, limit: 5 });
  } else {
    prefetch("ServiceAPIService/ListServices", { allowStale: true });
    prefetch("AlertAPIService/ListAlerts");
  }
}
