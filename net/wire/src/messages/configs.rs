//! Settings: DescribeConfigs, AlterConfigs, IncrementalAlterConfigs.

use crate::definition::structures;
use crate::error_code::ErrorCode;
use crate::primitives::WireString;

structures! {
    /// Asks for settings.
    DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource> [0..];
        include_synonyms: bool [1..] or refuse;
        include_documentation: bool [3..];
    }

    /// A thing that has settings: 2 is a topic, 4 a broker.
    DescribeConfigsResource {
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        /// `None` asks for all.
        configuration_keys: Option<Vec<WireString>> [0..] null [0..];
    }

    /// The settings of each resource.
    DescribeConfigsResponse {
        throttle_time_ms: i32 [0..];
        results: Vec<DescribeConfigsResult> [0..];
    }

    /// The settings of one resource.
    DescribeConfigsResult {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        configs: Vec<DescribeConfigsResourceResult> [0..];
    }

    /// One setting.
    DescribeConfigsResourceResult {
        name: WireString [0..];
        value: Option<WireString> [0..] null [0..];
        read_only: bool [0..];
        /// 1 topic, 2 dynamic broker, 3 dynamic default, 4 static broker, 5 default.
        config_source: i8 [1..] default [-1];
        is_sensitive: bool [0..];
        synonyms: Vec<DescribeConfigsSynonym> [1..];
        /// 1 boolean, 2 string, 3 int, 4 short, 5 long, 6 double, 7 list, 8 class, 9 password.
        config_type: i8 [3..];
        documentation: Option<WireString> [3..] null [3..];
    }

    /// Another place that would give the setting.
    DescribeConfigsSynonym {
        name: WireString [1..];
        value: Option<WireString> [1..] null [1..];
        source: i8 [1..];
    }

    /// Replaces all settings of each resource.
    AlterConfigsRequest {
        resources: Vec<AlterConfigsResource> [0..];
        validate_only: bool [0..];
    }

    /// All that is to be set of one thing; what is not named has its default again.
    AlterConfigsResource {
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        configs: Vec<AlterableConfig> [0..];
    }

    /// A setting and its value.
    AlterableConfig {
        name: WireString [0..];
        value: Option<WireString> [0..] null [0..];
    }

    /// The outcome for each resource.
    AlterConfigsResponse {
        throttle_time_ms: i32 [0..];
        responses: Vec<AlterConfigsResourceResponse> [0..];
    }

    /// The outcome for one resource.
    AlterConfigsResourceResponse {
        error_code: ErrorCode [0..];
        error_message: Option<WireString> [0..] null [0..];
        resource_type: i8 [0..];
        resource_name: WireString [0..];
    }

    /// Changes some settings of each resource (KIP-339).
    IncrementalAlterConfigsRequest {
        resources: Vec<IncrementalAlterConfigsResource> [0..];
        validate_only: bool [0..];
    }

    /// What is to change of one thing; what is not named stays.
    IncrementalAlterConfigsResource {
        resource_type: i8 [0..];
        resource_name: WireString [0..];
        configs: Vec<IncrementalAlterableConfig> [0..];
    }

    /// A setting and what becomes of it.
    IncrementalAlterableConfig {
        name: WireString [0..];
        /// 0 sets, 1 deletes, 2 appends to a list, 3 subtracts from one.
        config_operation: i8 [0..];
        value: Option<WireString> [0..] null [0..];
    }

    /// The outcome for each resource.
    IncrementalAlterConfigsResponse {
        throttle_time_ms: i32 [0..];
        responses: Vec<AlterConfigsResourceResponse> [0..];
    }

    /// Lists the resources that have settings (KIP-1142). Version 0 lists only client metrics subscriptions (KIP-1000).
    ListConfigResourcesRequest {
        /// An empty list requests all types.
        resource_types: Vec<i8> [1..] or refuse;
    }

    /// The resources of the requested types.
    ListConfigResourcesResponse {
        throttle_time_ms: i32 [0..];
        error_code: ErrorCode [0..];
        config_resources: Vec<ListedConfigResource> [0..];
    }

    /// One resource.
    ListedConfigResource {
        resource_name: WireString [0..];
        resource_type: i8 [1..] default [16];
    }
}
