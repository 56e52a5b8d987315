// See Handles in score_card.py. A q-range alone jumps back to the last places that the server has confirmed.
export default {
  template: '<q-range :model-value="places" @update:model-value="move" />',
  props: ["modelValue"],
  emits: ["update:modelValue"],
  data() {
    return { places: this.modelValue };
  },
  watch: {
    modelValue(places) {
      this.places = places;
    },
  },
  methods: {
    move(places) {
      this.places = places;
      this.$emit("update:modelValue", places);
    },
  },
};
