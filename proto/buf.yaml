version: v2
lint:
  use:
    - STANDARD
  # The API follows Google's AIPs where they differ from Buf's style.
  except:
    # Services are named after their resources: `Policies`, not `PolicyService` (AIP-191).
    - SERVICE_SUFFIX
    # Methods return the resource itself or `Empty`, and similar methods share a request (AIP-131 to AIP-135).
    - RPC_REQUEST_RESPONSE_UNIQUE
    - RPC_REQUEST_STANDARD_NAME
    - RPC_RESPONSE_STANDARD_NAME
